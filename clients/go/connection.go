package grapevine

import (
	"context"
	"errors"
	"io"
	"net"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/nsqio/go-nsq"
)

const (
	heartbeatInterval = 5 * time.Second
	silenceMax        = 12 * time.Second
	messageTimeout    = 20 * time.Second
)

var (
	// Every gateway would give the same answer.
	refusal = regexp.MustCompile(`^(E_BAD_|E_INVALID|E_UNAUTHORIZED|E_AUTH_(FAILED|FIRST|DISABLED))`)
	// These say that a job is no longer ours. All other errors end the connection.
	lateAnswer = regexp.MustCompile(`^E_(FIN|REQ|TOUCH)_FAILED`)

	errClosed = errors.New("the connection is closed")
)

// A listener gets what a gateway sends to a worker, in the goroutine that reads.
type listener interface {
	onMessage(message *nsq.Message)
	onLateAnswer(text string)
}

// A connection to a gateway stays closed after an error.
//
// It is go-nsq's Conn. Consumer hides which jobs a lost connection had, and divides its credit among the gateways.
// Producer connects under a lock without a time limit, and cannot send a delay together with a key or an id.
type connection struct {
	address  string
	conn     *nsq.Conn
	listener listener

	// It is closed when the handshake has ended. openError is its result.
	opened    chan struct{}
	openError error
	// It ends when the connection fails or is closed.
	alive  context.Context
	cancel context.CancelFunc
	// It is closed when go-nsq has written the last answers.
	flushed chan struct{}

	// Its one place keeps commands and answers in the same order. Unlike a mutex, it can be given up on.
	writing chan struct{}
	mutex   sync.Mutex
	answers []chan error
	failure error
}

func newConnection(s *settings, address string, listener listener) *connection {
	config := nsq.NewConfig()
	config.TlsV1 = s.tls != nil
	config.TlsConfig = s.tls
	config.AuthSecret = s.secret
	config.DialTimeout = attemptTime
	config.WriteTimeout = attemptTime
	config.HeartbeatInterval = heartbeatInterval
	config.ReadTimeout = silenceMax
	config.MsgTimeout = messageTimeout

	c := &connection{
		address:  address,
		listener: listener,
		opened:   make(chan struct{}),
		flushed:  make(chan struct{}),
		writing:  make(chan struct{}, 1),
	}
	c.alive, c.cancel = context.WithCancel(context.Background())
	c.conn = nsq.NewConn(address, config, c)
	go c.run()
	return c
}

func (c *connection) run() {
	if _, err := c.conn.Connect(); err != nil {
		// go-nsq has only text for these.
		text := strings.TrimPrefix(err.Error(), "Error authenticating ")
		if text == "Auth Required" {
			text = "E_AUTH_FIRST the gateway needs a secret"
		}
		c.openError = errorOf(text)
		c.close(c.openError)
	}
	close(c.opened)
	<-c.alive.Done()
	c.conn.Close()
}

func errorOf(text string) error {
	if refusal.MatchString(text) {
		return Refused(text)
	}
	return errors.New(text)
}

func (c *connection) isOpen() bool { return c.alive.Err() == nil }

// err says why the connection is closed. It is never Refused, because a refusal concerns only one command.
func (c *connection) err() error {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.failure
}

// request sends a command, and waits for its answer.
func (c *connection) request(ctx context.Context, command *nsq.Command) error {
	answer := make(chan error, 1)
	go c.write(ctx, command, answer)
	timer := time.NewTimer(attemptTime)
	defer timer.Stop()
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return ctx.Err()
	case <-timer.C:
		c.close(errors.New("no answer in time"))
		return c.err()
	}
}

func (c *connection) write(ctx context.Context, command *nsq.Command, answer chan error) {
	<-c.opened
	if c.openError != nil {
		answer <- c.openError
		return
	}
	select {
	case c.writing <- struct{}{}:
		defer func() { <-c.writing }()
	case <-c.alive.Done():
		answer <- c.err()
		return
	case <-ctx.Done():
		return
	}
	c.mutex.Lock()
	failure := c.failure
	if failure == nil {
		c.answers = append(c.answers, answer)
	}
	c.mutex.Unlock()
	if failure != nil {
		answer <- failure
		return
	}
	// OnIOError gets its error.
	_ = c.conn.WriteCommand(command)
}

// answer ends the oldest request.
func (c *connection) answer(err error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if len(c.answers) > 0 {
		c.answers[0] <- err
		c.answers = c.answers[1:]
	}
}

func (c *connection) close(reason error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.failure != nil {
		return
	}
	c.failure = errors.New(reason.Error())
	c.cancel()
	for _, answer := range c.answers {
		answer <- c.failure
	}
	c.answers = nil
}

// The remaining methods are those of nsq.ConnDelegate.

func (c *connection) OnResponse(*nsq.Conn, []byte) { c.answer(nil) }

func (c *connection) OnError(_ *nsq.Conn, data []byte) {
	if lateAnswer.Match(data) {
		c.listener.onLateAnswer(string(data))
		return
	}
	err := errorOf(string(data))
	c.answer(err)
	c.close(err)
}

func (c *connection) OnIOError(_ *nsq.Conn, err error) {
	// A gateway that refuses a large job closes before it is written. The reading side still gets the reason.
	var operation *net.OpError
	if errors.As(err, &operation) && operation.Op == "write" && !operation.Timeout() {
		return
	}
	if errors.Is(err, io.EOF) {
		err = errClosed
	}
	c.close(err)
}

func (c *connection) OnClose(*nsq.Conn) {
	c.close(errClosed)
	close(c.flushed)
}

func (c *connection) OnMessage(_ *nsq.Conn, message *nsq.Message) { c.listener.onMessage(message) }
func (c *connection) OnMessageFinished(*nsq.Conn, *nsq.Message)   {}
func (c *connection) OnMessageRequeued(*nsq.Conn, *nsq.Message)   {}
func (c *connection) OnBackoff(*nsq.Conn)                         {}
func (c *connection) OnContinue(*nsq.Conn)                        {}
func (c *connection) OnResume(*nsq.Conn)                          {}
func (c *connection) OnHeartbeat(*nsq.Conn)                       {}
