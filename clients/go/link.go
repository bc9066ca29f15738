package grapevine

import (
	"context"
	"strings"
	"time"

	"github.com/nsqio/go-nsq"
)

const touchInterval = 5 * time.Second

// A delivery is a job that has arrived, and has not ended.
type delivery struct {
	message *nsq.Message
	// What the gateway is told at the end. At first that is to deliver the job again.
	answer *nsq.Command
	isDone bool
	// It ends when the job is aborted.
	ctx   context.Context
	abort context.CancelFunc
}

// A link is a subscribed connection, with the jobs that came on it.
type link struct {
	*connection
	subscription *subscription
	openedAt     time.Time
	// It is closed when CLS is answered, or has failed.
	stopped chan struct{}

	// The subscription's mutex guards these.
	jobs       map[*delivery]bool
	credit     int
	isStopping bool
}

func (l *link) setCredit(credit int) {
	credit = min(max(credit, 0), l.wire.creditMax)
	if credit != l.credit && !l.isStopping && l.isOpen() {
		l.credit = credit
		l.send(nsq.Ready(credit))
	}
}

// stop ends the deliveries, and tells the cluster that what follows is no crash.
func (l *link) stop() {
	if l.isStopping {
		return
	}
	l.isStopping = true
	go func() {
		_ = l.request(context.Background(), nsq.StartClose())
		close(l.stopped)
	}()
}

// closeWhenStopped returns when the last answers are written.
func (l *link) closeWhenStopped() {
	<-l.stopped
	l.closeWhenAnswered()
	_ = sleep(l.alive, attemptTime)
	l.close(errClosed)
}

func (l *link) onMessage(message *nsq.Message) { l.subscription.receive(l, message) }

func (l *link) onLateAnswer(text string) {
	s := l.subscription
	s.settings.log.Printf("%s: %s", l.address, text)
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for job := range l.jobs {
		if strings.Contains(text, string(job.message.ID[:])) {
			job.abort()
		}
	}
}

// keepTouching runs as long as the connection, and then logs a failure that has aborted jobs.
func (l *link) keepTouching() {
	s := l.subscription
	for sleep(l.alive, touchInterval) == nil {
		s.mutex.Lock()
		for job := range l.jobs {
			if job.ctx.Err() == nil {
				l.send(nsq.Touch(job.message.ID))
			}
		}
		s.mutex.Unlock()
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if len(l.jobs) > 0 && !l.isStopping {
		s.settings.log.Printf("%s: %v", l.address, l.err())
	}
}
