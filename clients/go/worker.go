package grapevine

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os/signal"
	"runtime/debug"
	"strings"
	"syscall"
	"time"

	"github.com/nsqio/go-nsq"
)

const (
	rejectTime = 15 * time.Second
	// For handlers to return after their jobs were aborted at a shutdown.
	abortTime = time.Second
	// Without a policy, a job that fails would otherwise come again at once. A longer backoff of the policy wins.
	retryDelayMin  = time.Second
	maxReasonBytes = 1024
)

// A Job is what a JobHandler knows of its job.
type Job struct {
	Body []byte
	// The id of its message, as in logs and dead letters. It is not the id that the publisher has given.
	ID string
	// 1 at the first delivery.
	Attempt int
}

// A Handler runs one job. The job is finished after nil, rejected after Hopeless, and retried after other errors
// and after a panic.
type Handler func(body []byte) error

// A JobHandler is a Handler that knows more. Its context ends when the job is no longer this worker's, or when the
// time to shut down is over. The job will then be delivered again.
type JobHandler func(ctx context.Context, job Job) error

// A Worker runs the jobs of a channel.
type Worker struct {
	Topic   string
	Channel string
	Handler JobHandler
	// The number of jobs at a time. The default is 1.
	Concurrency int
	// How long the running jobs may go on at a stop. The default is 30 s.
	ShutdownTime time.Duration
	Cluster      Cluster
}

// Work runs a Worker with the default settings, for a handler that needs only the body.
func Work(topic, channel string, handler Handler, concurrency int) error {
	withJob := func(_ context.Context, job Job) error { return handler(job.Body) }
	return Worker{Topic: topic, Channel: channel, Handler: withJob, Concurrency: concurrency}.Run()
}

// Run works until SIGTERM or SIGINT.
func (w Worker) Run() error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	return w.RunUntil(ctx)
}

// RunUntil works until the context ends, which several workers may share. It returns Refused for a wrong secret.
func (w Worker) RunUntil(ctx context.Context) error {
	if !nsq.IsValidTopicName(w.Topic) || !nsq.IsValidChannelName(w.Channel) {
		return fmt.Errorf("%q or %q is not a valid name", w.Topic, w.Channel)
	}
	if w.Handler == nil || w.Concurrency < 0 {
		return errors.New("a worker needs a Handler, and a Concurrency of at least 1")
	}
	if w.Concurrency == 0 {
		w.Concurrency = 1
	}
	if w.ShutdownTime == 0 {
		w.ShutdownTime = 30 * time.Second
	}
	s, err := w.Cluster.settings()
	if err != nil {
		return err
	}
	r := &run{Worker: w, settings: s, http: newHTTPAPI(s), stopping: ctx, places: make(chan struct{}, w.Concurrency)}
	r.subscription = &subscription{
		settings:    s,
		subscribe:   nsq.Subscribe(w.Topic, w.Channel),
		concurrency: w.Concurrency,
		handle:      r.handle,
	}
	if err := r.subscription.maintain(ctx); err != nil {
		return err
	}
	r.shutDown()
	return nil
}

type run struct {
	Worker
	settings     *settings
	http         *httpAPI
	subscription *subscription
	stopping     context.Context
	// The credit is not enough: jobs may be on their way while it moves to another connection.
	places chan struct{}
}

func (r *run) shutDown() {
	r.subscription.stop()
	r.settings.log.Print("stopping")
	if jobs := r.waitForJobs(r.ShutdownTime); len(jobs) > 0 {
		r.settings.log.Print("some jobs are still running")
		for _, job := range jobs {
			job.abort()
		}
	}
	r.waitForJobs(abortTime)
	r.subscription.close()
}

// waitForJobs returns those that remain.
func (r *run) waitForJobs(limit time.Duration) []*delivery {
	deadline := time.Now().Add(limit)
	for {
		jobs := r.subscription.jobs()
		if len(jobs) == 0 || time.Now().After(deadline) {
			return jobs
		}
		time.Sleep(checkInterval)
	}
}

func (r *run) handle(job *delivery) {
	select {
	case r.places <- struct{}{}:
		defer func() { <-r.places }()
	case <-job.ctx.Done():
	case <-r.stopping.Done():
	}
	if job.ctx.Err() != nil || r.stopping.Err() != nil {
		return
	}

	message := job.message
	// This answer stays if the handler ends its goroutine.
	job.answer = nsq.Requeue(message.ID, retryDelayMin)
	err := r.work(job)
	var delay RetryAfter
	switch {
	case err == nil:
		// A rejected job too keeps its credit until it is finished.
		job.answer = nsq.Finish(message.ID)
	case err == errAborted:
		r.settings.log.Printf("%s was aborted in attempt %d", message.ID, message.Attempts)
		job.answer = nsq.Requeue(message.ID, 0)
	case errors.As(err, &delay):
		r.settings.log.Printf("%s is deferred in attempt %d: %v", message.ID, message.Attempts, err)
		job.answer = nsq.Requeue(message.ID, time.Duration(max(delay, 0)))
	default:
		r.settings.log.Printf("%s failed in attempt %d: %v", message.ID, message.Attempts, err)
	}
}

var errAborted = errors.New("it was aborted")

func (r *run) work(job *delivery) error {
	err := r.callHandler(job)
	if reason, ok := err.(Hopeless); ok {
		return r.reject(job, string(reason))
	}
	if err != nil {
		return err
	}
	// The handler may have returned early.
	if job.ctx.Err() != nil {
		return errAborted
	}
	job.isDone = true
	return nil
}

// callHandler turns a panic into an error, and unwraps Hopeless and RetryAfter.
func (r *run) callHandler(job *delivery) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic of the type %T: %v\n%s", cause, cause, debug.Stack())
		}
	}()
	message := job.message
	err = r.Handler(job.ctx, Job{Body: message.Body, ID: string(message.ID[:]), Attempt: int(message.Attempts)})
	// The methods of an error are the application's too, and those of a nil pointer may panic.
	if reason, ok := errors.AsType[Hopeless](err); ok {
		return reason
	}
	if delay, ok := errors.AsType[RetryAfter](err); ok {
		return delay
	}
	return err
}

func (r *run) reject(job *delivery, reason string) error {
	if len(reason) > maxReasonBytes {
		reason = reason[:maxReasonBytes]
	}
	reason = strings.ToValidUTF8(reason, "")
	query := url.Values{
		"topic":     {r.Topic},
		"channel":   {r.Channel},
		"id":        {string(job.message.ID[:])},
		"timestamp": {fmt.Sprint(job.message.Timestamp)},
		"reason":    {reason},
	}
	answer, _, err := r.http.post(job.ctx, "/message/reject", query, rejectTime)
	if err != nil {
		return err
	}
	if err := answer.check(); err != nil {
		return err
	}
	r.settings.log.Printf("%s is rejected: %s", job.message.ID, reason)
	return nil
}
