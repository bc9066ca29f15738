// Package grapevine publishes and runs jobs on a Grapevine cluster, with go-nsq. Copy this file into your application
// unchanged.
//
// The environment names the cluster: GATEWAYS has host names such as n1,n2,n3, and CA_FILE and SECRET_FILE have paths.
package grapevine

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nsqio/go-nsq"
)

// MaxJobBytes is the default of the nodes' max_msg_size.
const MaxJobBytes = 1 << 20

const maxReasonBytes = 1024

// Getenv returns an environment variable, or the fallback if it is empty.
func Getenv(name, fallback string) string {
	if value := os.Getenv(name); value != "" {
		return value
	}
	return fallback
}

type settings struct {
	secret string
	tls    *tls.Config
	hosts  []string
}

// readSettings reads the environment, and the files that it names.
func readSettings() (*settings, error) {
	hosts := os.Getenv("GATEWAYS")
	if hosts == "" {
		return nil, errors.New("GATEWAYS must name hosts, such as n1,n2,n3")
	}
	ca, err := os.ReadFile(os.Getenv("CA_FILE"))
	if err != nil {
		return nil, fmt.Errorf("CA_FILE: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return nil, errors.New("CA_FILE has no certificate")
	}
	secret, err := os.ReadFile(os.Getenv("SECRET_FILE"))
	if err != nil {
		return nil, fmt.Errorf("SECRET_FILE: %w", err)
	}
	return &settings{
		// The file may end in a newline, which is not a part of the secret.
		secret: strings.TrimSpace(string(secret)),
		tls:    &tls.Config{RootCAs: roots},
		hosts:  strings.Split(hosts, ","),
	}, nil
}

// gateways returns the address of this port at each gateway.
func (s *settings) gateways(port string) []string {
	var addresses []string
	for _, host := range s.hosts {
		addresses = append(addresses, net.JoinHostPort(host, port))
	}
	return addresses
}

// config returns go-nsq's settings for TLS and the secret.
func (s *settings) config() *nsq.Config {
	config := nsq.NewConfig()
	config.TlsV1 = true
	config.TlsConfig = s.tls
	config.AuthSecret = s.secret
	// By default, go-nsq sends the secret with every lookup, which is not encrypted.
	config.LookupdAuthorization = false
	return config
}

// A Publisher stays with one gateway until that fails. Goroutines may share it.
type Publisher struct {
	producers []*nsq.Producer
	current   atomic.Int32
}

// NewPublisher reads the environment. The first publish connects.
func NewPublisher() (*Publisher, error) {
	cluster, err := readSettings()
	if err != nil {
		return nil, err
	}
	config := cluster.config()
	// go-nsq's Publish has no timeout of its own. By default, it waits a minute for a gateway that hangs.
	config.HeartbeatInterval = 5 * time.Second
	config.ReadTimeout = 10 * time.Second
	p := &Publisher{}
	for _, address := range cluster.gateways("4155") {
		producer, err := nsq.NewProducer(address, config)
		if err != nil {
			return nil, err
		}
		producer.SetLoggerLevel(nsq.LogLevelWarning)
		p.producers = append(p.producers, producer)
	}
	return p, nil
}

// Publish returns nil when the cluster has stored the job. It tries for a minute.
func (p *Publisher) Publish(topic string, body []byte) error {
	deadline := time.Now().Add(time.Minute)
	for {
		index := p.current.Load()
		err := p.producers[index].Publish(topic, body)
		if err == nil {
			return nil
		}
		// No gateway accepts an invalid topic, or a message that is too large.
		if strings.HasPrefix(err.Error(), "E_BAD_") || time.Now().After(deadline) {
			return err
		}
		log.Printf("%s: %v", p.producers[index], err)
		p.current.CompareAndSwap(index, (index+1)%int32(len(p.producers)))
		time.Sleep(500 * time.Millisecond)
	}
}

// Hopeless is a handler's error for a job that would fail in the same way at every attempt.
type Hopeless string

func (reason Hopeless) Error() string { return string(reason) }

// A Handler runs one job. The job is finished after nil, rejected after Hopeless, and retried after other errors.
type Handler func(body []byte) error

type worker struct {
	topic    string
	channel  string
	handler  Handler
	cluster  *settings
	gateways *http.Client
}

// Work runs jobs until SIGTERM or SIGINT, and then gives the running ones 30 s. The concurrency is the number of jobs
// at a time. It should be at least the number of gateways, because go-nsq divides it among them.
func Work(topic, channel string, handler Handler, concurrency int) error {
	cluster, err := readSettings()
	if err != nil {
		return err
	}
	w := &worker{
		topic:    topic,
		channel:  channel,
		handler:  handler,
		cluster:  cluster,
		gateways: &http.Client{Timeout: 20 * time.Second, Transport: &http.Transport{TLSClientConfig: cluster.tls}},
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)
	defer signal.Stop(signals)

	consumer, err := w.newConsumer(concurrency)
	if err != nil {
		return err
	}
	consumer.SetLoggerLevel(nsq.LogLevelWarning)
	consumer.AddConcurrentHandlers(w, concurrency)
	if err := consumer.ConnectToNSQLookupds(cluster.gateways("4156")); err != nil {
		return err
	}

	<-signals
	// Stop sends CLS, which ends the deliveries and tells the cluster that this is no crash.
	consumer.Stop()
	log.Print("stopping")
	<-consumer.StopChan
	return nil
}

func (w *worker) newConsumer(concurrency int) (*nsq.Consumer, error) {
	config := w.cluster.config()
	config.MaxInFlight = concurrency
	config.MsgTimeout = 20 * time.Second
	// By default, go-nsq discards a job after five attempts.
	config.MaxAttempts = 0
	// The channel's policy chooses the delay. go-nsq's backoff would pause all other jobs.
	config.DefaultRequeueDelay = 0
	config.MaxBackoffDuration = 0
	// By default, a worker that has lost its gateway may wait for a minute.
	config.LookupdPollInterval = 5 * time.Second
	config.LookupdPollTimeout = 5 * time.Second
	config.LookupdPollJitter = 0
	return nsq.NewConsumer(w.topic, w.channel, config)
}

// HandleMessage works on one job. go-nsq then finishes it, or requeues it after an error.
func (w *worker) HandleMessage(message *nsq.Message) error {
	done := make(chan struct{})
	defer close(done)
	go keepTouching(message, done)

	err := w.handler(message.Body)
	var reason Hopeless
	if errors.As(err, &reason) {
		return w.reject(message, string(reason))
	}
	if err == nil {
		log.Printf("%s is done", message.ID)
	}
	return err
}

// keepTouching prevents a long job from timing out.
func keepTouching(message *nsq.Message, done <-chan struct{}) {
	ticker := time.NewTicker(5 * time.Second)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			message.Touch()
		case <-done:
			return
		}
	}
}

// reject makes a dead letter of the job. NSQ's protocol has no command for that, so it uses HTTPS.
func (w *worker) reject(message *nsq.Message, reason string) error {
	if len(reason) > maxReasonBytes {
		reason = reason[:maxReasonBytes]
	}
	query := url.Values{
		"topic":     {w.topic},
		"channel":   {w.channel},
		"id":        {string(message.ID[:])},
		"timestamp": {fmt.Sprint(message.Timestamp)},
		"reason":    {strings.ToValidUTF8(reason, "")},
	}
	for _, address := range w.cluster.gateways("4156") {
		err := w.post("https://" + address + "/message/reject?" + query.Encode())
		if err == nil {
			log.Printf("%s is rejected: %s", message.ID, reason)
			return nil
		}
		log.Printf("%s: %v", address, err)
	}
	return errors.New("no gateway has accepted the rejection")
}

func (w *worker) post(target string) error {
	request, err := http.NewRequest(http.MethodPost, target, nil)
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+w.cluster.secret)
	response, err := w.gateways.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return errors.New(response.Status)
	}
	return nil
}
