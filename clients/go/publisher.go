package grapevine

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nsqio/go-nsq"
)

// A gateway closes the connection at a line of 16 KiB, and does not say why.
const keyAndIDBytesMax = 16_000

// A Publisher publishes, finds and cancels jobs. It stays with one gateway until that fails. Goroutines may share it.
type Publisher struct {
	settings *settings
	http     *httpAPI

	mutex      sync.Mutex
	connection *connection
	current    int
}

// PublishOptions are the optional properties of a job.
type PublishOptions struct {
	Delay time.Duration
	// The ordering key.
	Key string
	// It serves deduplication, Find and Cancel.
	ID string
}

// NewPublisher takes its settings from the environment. The first publish connects.
func NewPublisher() (*Publisher, error) { return Cluster{}.NewPublisher() }

// NewPublisher reads the files of the settings. The first publish connects.
func (c Cluster) NewPublisher() (*Publisher, error) {
	s, err := c.settings()
	if err != nil {
		return nil, err
	}
	return &Publisher{settings: s, http: newHTTPAPI(s)}, nil
}

// Publish returns nil when the cluster has stored the job. It returns Refused or ErrQueueFull at once, or
// ErrUnavailable after the RetryTime.
func (p *Publisher) Publish(topic string, body []byte) error {
	return p.PublishWith(context.Background(), topic, body, PublishOptions{})
}

// PublishWith is Publish with a delay, a key or an id. If the context ends, the job may still be stored.
func (p *Publisher) PublishWith(ctx context.Context, topic string, body []byte, options PublishOptions) error {
	command, err := publishCommand(topic, body, options)
	if err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	r := newRequest(command, topic)
	p.mutex.Lock()
	if p.connection == nil {
		p.connect(0)
	}
	p.connection.submit(r)
	p.mutex.Unlock()
	select {
	case err := <-r.answer:
		return err
	case <-ctx.Done():
		r.abandon()
		return ctx.Err()
	}
}

// Close closes the connection when its publishes are answered. A later publish opens another.
func (p *Publisher) Close() {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if p.connection != nil {
		p.connection.closeWhenAnswered()
		p.connection = nil
	}
}

// connect needs the mutex.
func (p *Publisher) connect(pause time.Duration) {
	c := newConnection(p.settings, p.settings.gateways[p.current].tcp, pause, nil)
	p.connection = c
	go func() {
		<-c.alive.Done()
		p.repeatAfter(c)
	}()
}

// repeatAfter hands the publishes of a closed connection to the next one.
func (p *Publisher) repeatAfter(closed *connection) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if p.connection == closed {
		p.connection = nil
	}
	unanswered := closed.takeUnanswered()
	var pause time.Duration
	switch err := closed.err(); {
	case len(unanswered) == 0:
	case isRefused(err) && closed.wire == nil:
		for _, r := range unanswered {
			r.answer <- err
		}
		return
	case isRefused(err):
		// It was another job that the gateway has refused.
	default:
		p.current = (p.current + 1) % len(p.settings.gateways)
		unanswered = p.withoutExpired(closed, unanswered)
		pause = retryPause
	}
	if len(unanswered) == 0 {
		return
	}
	if p.connection == nil {
		p.connect(pause)
	}
	p.connection.submit(unanswered...)
}

// withoutExpired ends the publishes whose time is over. It returns the others, in the order for their next attempt.
func (p *Publisher) withoutExpired(failed *connection, unanswered []*request) []*request {
	failure := fmt.Sprintf("%s: %v", failed.address, failed.err())
	var first, last []*request
	for _, r := range unanswered {
		// The wait behind publishes that were being confirmed does not count.
		if r.timesSent <= 1 && failed.confirmedAt.After(r.waitsSince) {
			r.waitsSince = failed.confirmedAt
		}
		switch {
		case time.Since(r.waitsSince) > p.settings.retryTime:
			r.answer <- fmt.Errorf("%w: %s", ErrUnavailable, failure)
		// The oldest publish may be the cause, so its topic lets the others go first.
		case r.topic == unanswered[0].topic:
			last = append(last, r)
		default:
			first = append(first, r)
		}
	}
	if len(first)+len(last) > 0 {
		p.settings.log.Print(failure)
	}
	return append(first, last...)
}

// publishCommand refuses what it can, because a gateway's refusal closes the connection of all publishes.
func publishCommand(topic string, body []byte, options PublishOptions) (*nsq.Command, error) {
	if !nsq.IsValidTopicName(topic) {
		return nil, Refused(fmt.Sprintf("E_BAD_TOPIC %q is not a valid name", topic))
	}
	if len(body) == 0 {
		return nil, Refused("E_BAD_MESSAGE the body is empty")
	}
	if strings.IndexFunc(options.Key+options.ID, func(r rune) bool { return r <= ' ' }) >= 0 {
		return nil, Refused("E_INVALID a key or an id must have no space or control character")
	}
	if len(options.Key)+len(options.ID) > keyAndIDBytesMax {
		return nil, Refused("E_INVALID the key or the id is too long")
	}
	command := nsq.Publish(topic, body)
	if options.Delay > 0 {
		milliseconds := (options.Delay + time.Millisecond - 1).Milliseconds()
		command.Name = []byte("DPUB")
		command.Params = append(command.Params, []byte(strconv.FormatInt(milliseconds, 10)))
	}
	if options.Key != "" {
		command.Params = append(command.Params, []byte("key="+options.Key))
	}
	if options.ID != "" {
		command.Params = append(command.Params, []byte("id="+options.ID))
	}
	return command, nil
}
