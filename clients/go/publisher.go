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

// A Publisher publishes, finds and cancels jobs. It stays with one gateway until that fails. Goroutines may share it.
type Publisher struct {
	settings *settings
	http     *httpAPI

	mutex      sync.Mutex
	connection *connection
	next       int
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

// Publish returns nil when the cluster has stored the job. It returns Refused at once, or ErrUnavailable after the
// RetryTime.
func (p *Publisher) Publish(topic string, body []byte) error {
	return p.PublishWith(context.Background(), topic, body, PublishOptions{})
}

// PublishWith is Publish with a delay, a key or an id. If the context ends, the job may still be stored.
func (p *Publisher) PublishWith(ctx context.Context, topic string, body []byte, options PublishOptions) error {
	command, err := publishCommand(topic, body, options)
	if err != nil {
		return err
	}
	deadline := time.Now().Add(p.settings.retryTime)
	for ctx.Err() == nil {
		connection := p.connect()
		err := connection.request(ctx, command)
		if err == nil || isRefused(err) || err == ctx.Err() {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%w: %s: %v", ErrUnavailable, connection.address, err)
		}
		p.settings.log.Printf("%s: %v", connection.address, err)
		_ = sleep(ctx, retryPause)
	}
	return ctx.Err()
}

// Close closes the connection. A later publish opens another.
func (p *Publisher) Close() {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if p.connection != nil {
		p.connection.close(errClosed)
	}
}

func (p *Publisher) connect() *connection {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if p.connection == nil || !p.connection.isOpen() {
		p.connection = newConnection(p.settings, p.settings.gateways[p.next].tcp, nil)
		p.next = (p.next + 1) % len(p.settings.gateways)
	}
	return p.connection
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
	// The write may outlast the call, after which the caller may use its slice again.
	command := nsq.Publish(topic, append([]byte(nil), body...))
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
