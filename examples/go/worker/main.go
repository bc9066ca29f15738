// Passes each job to a mail service, with go-nsq.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"emails/settings"

	"github.com/nsqio/go-nsq"
)

const (
	channel        = "send"
	concurrency    = 12
	maxReasonBytes = 1024
)

// A hopeless job would fail in the same way at every attempt.
type hopeless string

func (reason hopeless) Error() string { return string(reason) }

type worker struct {
	cluster  *settings.Settings
	gateways *http.Client
	mail     *http.Client
	mailURL  string
}

func (w *worker) sendMail(body []byte) error {
	var job struct {
		ID string `json:"id"`
	}
	if err := json.Unmarshal(body, &job); err != nil || job.ID == "" {
		return hopeless("the job is not a JSON object with an id")
	}
	request, err := http.NewRequest(http.MethodPost, w.mailURL, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	// A job can come twice. The service recognises that by the key.
	request.Header.Set("Idempotency-Key", job.ID)
	response, err := w.mail.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	switch {
	case err != nil:
		return err
	case response.StatusCode == 400 || response.StatusCode == 422:
		return hopeless(text)
	case response.StatusCode >= 300:
		return errors.New(response.Status)
	}
	return nil
}

// reject makes a dead letter of the job. NSQ's protocol has no command for that, so it uses HTTPS.
func (w *worker) reject(message *nsq.Message, reason string) error {
	if len(reason) > maxReasonBytes {
		reason = reason[:maxReasonBytes]
	}
	query := url.Values{
		"topic":   {w.cluster.Topic},
		"channel": {channel},
		"id":      {string(message.ID[:])},
		"reason":  {strings.ToValidUTF8(reason, "")},
	}
	for _, address := range w.cluster.Gateways("4156") {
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
	request.Header.Set("Authorization", "Bearer "+w.cluster.Secret)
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

// HandleMessage works on one job. go-nsq then finishes it, or requeues it after an error.
func (w *worker) HandleMessage(message *nsq.Message) error {
	done := make(chan struct{})
	defer close(done)
	go keepTouching(message, done)

	err := w.sendMail(message.Body)
	var reason hopeless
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

func newConsumer(cluster *settings.Settings) (*nsq.Consumer, error) {
	config := cluster.Config()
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
	return nsq.NewConsumer(cluster.Topic, channel, config)
}

func main() {
	cluster, err := settings.Read()
	if err != nil {
		log.Fatal(err)
	}
	handler := &worker{
		cluster:  cluster,
		gateways: &http.Client{Timeout: 20 * time.Second, Transport: &http.Transport{TLSClientConfig: cluster.TLS}},
		mail:     &http.Client{Timeout: 5 * time.Minute},
		mailURL:  os.Getenv("MAIL_URL"),
	}
	if handler.mailURL == "" {
		log.Fatal("MAIL_URL is not set")
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)

	consumer, err := newConsumer(cluster)
	if err != nil {
		log.Fatal(err)
	}
	consumer.SetLoggerLevel(nsq.LogLevelWarning)
	consumer.AddConcurrentHandlers(handler, concurrency)
	if err := consumer.ConnectToNSQLookupds(cluster.Gateways("4156")); err != nil {
		log.Fatal(err)
	}

	<-signals
	// The consumer takes no more jobs, and gives the running ones 30 s.
	consumer.Stop()
	log.Print("stopping")
	<-consumer.StopChan
}
