package grapevine

import (
	"bytes"
	"context"
	"errors"
	"regexp"
	"sync"
	"time"

	"github.com/nsqio/go-nsq"
)

const (
	// Times are counted in ticks. A process that is held up misses them, and so does not blame the gateway.
	tick       = 250 * time.Millisecond
	silenceMax = 12 * time.Second
	// A link that is slower counts as dead.
	bytesPerSecondMin = 32 << 10

	// The requests that are sent and not answered. One is sent whatever its size.
	sentMax      = 1024
	sentBytesMax = 1 << 20
)

var (
	// These say that a job is no longer ours.
	lateAnswer = regexp.MustCompile(`^E_(FIN|REQ|TOUCH)_FAILED`)

	errClosed = errors.New("the connection is closed")
)

// A listener gets what a gateway sends to a worker, in the goroutine that reads.
type listener interface {
	onMessage(message *nsq.Message)
	onLateAnswer(text string)
}

// A request is a command that gets an answer.
type request struct {
	answer     chan error
	topic      string
	waitsSince time.Time
	timesSent  int
	size       int

	mutex sync.Mutex
	// It has the caller's own slice, so it becomes nil when the caller stops waiting.
	command *nsq.Command
}

func newRequest(command *nsq.Command, topic string) *request {
	return &request{answer: make(chan error, 1), topic: topic, waitsSince: time.Now(), command: command}
}

func (r *request) abandon() {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.command = nil
}

// writeTo returns false if the request is abandoned.
func (r *request) writeTo(output *bytes.Buffer) bool {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.command == nil {
		return false
	}
	r.size = encode(output, r.command)
	r.timesSent++
	return true
}

// A connection to a gateway stays closed after an error.
type connection struct {
	address string
	// A publisher has none.
	listener listener
	// It ends when the connection fails or is closed.
	alive  context.Context
	cancel context.CancelFunc
	// It tells the goroutine that writes that there is work.
	wake chan struct{}

	mutex   sync.Mutex
	wire    *wire
	output  *bytes.Buffer
	waiting []*request
	// A gateway answers in the order of the commands.
	sent        []*request
	sentBytes   int
	confirmedAt time.Time
	// The time since a frame has come, and since an answer has come that was waited for.
	silentFor, stalledFor time.Duration
	isClosing             bool
	failure               error
}

// newConnection connects in the background, after the pause.
func newConnection(s *settings, address string, pause time.Duration, listener listener) *connection {
	c := &connection{address: address, listener: listener, wake: make(chan struct{}, 1), output: new(bytes.Buffer)}
	c.alive, c.cancel = context.WithCancel(context.Background())
	go func() { c.close(c.run(s, pause)) }()
	return c
}

func (c *connection) isOpen() bool { return c.alive.Err() == nil }

// err says why the connection is closed.
func (c *connection) err() error {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.failure
}

// change runs a function under the mutex, and then lets the writing go on.
func (c *connection) change(function func()) {
	c.mutex.Lock()
	function()
	c.mutex.Unlock()
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// submit also takes a request after the connection has closed. takeUnanswered returns it then.
func (c *connection) submit(requests ...*request) {
	c.change(func() { c.waiting = append(c.waiting, requests...) })
}

// request sends a command, and waits for its answer.
func (c *connection) request(ctx context.Context, command *nsq.Command) error {
	r := newRequest(command, "")
	c.submit(r)
	select {
	case err := <-r.answer:
		return err
	case <-c.alive.Done():
		return c.err()
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *connection) send(command *nsq.Command) {
	c.change(func() { encode(c.output, command) })
}

// closeWhenAnswered lets the gateway read all that was sent.
func (c *connection) closeWhenAnswered() {
	c.change(func() { c.isClosing = true })
}

func (c *connection) close(reason error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.failure == nil {
		c.failure = reason
		c.cancel()
	}
}

// takeUnanswered is for a connection that is closed.
func (c *connection) takeUnanswered() []*request {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	unanswered := append(c.sent, c.waiting...)
	c.sent, c.waiting = nil, nil
	return unanswered
}

func (c *connection) run(s *settings, pause time.Duration) error {
	if err := sleep(c.alive, pause); err != nil {
		return err
	}
	w, err := dial(c.alive, s, c.address, c.listener != nil)
	if err != nil {
		return err
	}
	defer w.socket.Close()
	c.change(func() { c.wire = w })
	go c.write(w)
	go func() { c.close(c.read(w)) }()
	for sleep(c.alive, tick) == nil {
		if err := c.checkProgress(); err != nil {
			return err
		}
	}
	return errClosed
}

func (c *connection) checkProgress() error {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.silentFor += tick
	if c.listener != nil && c.silentFor > silenceMax {
		return errors.New("the heartbeats have stopped")
	}
	if len(c.sent) == 0 {
		return nil
	}
	c.stalledFor += tick
	if c.stalledFor > attemptTime+time.Duration(c.sent[0].size)*time.Second/bytesPerSecondMin {
		return errors.New("no answer in time")
	}
	return nil
}

func (c *connection) write(w *wire) {
	output := new(bytes.Buffer)
	for isLast := false; !isLast; {
		select {
		case <-c.wake:
		case <-c.alive.Done():
			return
		}
		output, isLast = c.takeOutput(output)
		// A gateway that refuses a large job may close before it is written. The reading side still gets the reason.
		if _, err := output.WriteTo(w.socket); err != nil {
			return
		}
	}
	// The gateway answers this by closing its side.
	if w.socket.(interface{ CloseWrite() error }).CloseWrite() != nil {
		c.close(errClosed)
	}
}

// takeOutput exchanges an empty buffer for what is to be written. isLast says that nothing will follow.
func (c *connection) takeOutput(empty *bytes.Buffer) (output *bytes.Buffer, isLast bool) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for len(c.waiting) > 0 && len(c.sent) < sentMax && c.sentBytes < sentBytesMax {
		r := c.waiting[0]
		c.waiting = c.waiting[1:]
		if r.writeTo(c.output) {
			c.sent = append(c.sent, r)
			c.sentBytes += r.size
		}
	}
	output, c.output = c.output, empty
	return output, c.isClosing && len(c.sent) == 0
}

func (c *connection) read(w *wire) error {
	for {
		kind, content, err := w.readFrame()
		if err != nil {
			return err
		}
		c.mutex.Lock()
		c.silentFor = 0
		c.mutex.Unlock()
		if err := c.receive(kind, content); err != nil {
			return err
		}
	}
}

// receive returns an error that ends the connection.
func (c *connection) receive(kind int32, content []byte) error {
	switch {
	case kind == nsq.FrameTypeResponse && string(content) == "_heartbeat_":
		c.send(nsq.Nop())
	case kind == nsq.FrameTypeResponse:
		c.answer(nil)
	case kind == nsq.FrameTypeMessage && c.listener != nil:
		message, err := nsq.DecodeMessage(content)
		if err != nil {
			return err
		}
		c.listener.onMessage(message)
	case lateAnswer.Match(content) && c.listener != nil:
		c.listener.onLateAnswer(string(content))
	default:
		err := errorOf(string(content))
		if errors.Is(err, ErrQueueFull) {
			c.answer(err)
			return nil
		}
		if isRefused(err) {
			c.answer(err)
		}
		return err
	}
	return nil
}

// answer ends the oldest request.
func (c *connection) answer(err error) {
	c.change(func() {
		if len(c.sent) == 0 {
			return
		}
		r := c.sent[0]
		c.sent = c.sent[1:]
		c.sentBytes -= r.size
		c.stalledFor = 0
		c.confirmedAt = time.Now()
		r.answer <- err
	})
}
