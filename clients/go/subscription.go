package grapevine

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/nsqio/go-nsq"
)

const (
	checkInterval       = 100 * time.Millisecond
	quietMax            = 2 * time.Second
	stayMax             = 30 * time.Second
	pauseAfterAllFailed = time.Second
	connectionsMax      = 16
)

// A subscription has the connections of a worker, and shares out their credit (RDY).
//
// One gateway reaches the jobs of all nodes, so the newest connection has all the credit. A gateway that stops keeps a
// connection with running jobs open, but soon sends nothing more, and does not say so. A worker with free places
// therefore leaves a connection that has running jobs and is quiet. That connection closes when its jobs have ended.
//
// In a partial partition, a gateway misses the jobs of some nodes. So a worker with free places also moves on to the
// next gateway from time to time.
type subscription struct {
	settings    *settings
	subscribe   *nsq.Command
	concurrency int
	// It runs in a goroutine of its own, and may change the answer.
	handle func(job *delivery)

	mutex sync.Mutex
	// The newest is last. A lost one stays until its handlers have returned, because they keep their places.
	links      []*link
	quietSince time.Time
	closing    sync.WaitGroup
	isClosed   bool
}

// maintain runs until the context ends, or until the first subscription is refused.
func (s *subscription) maintain(ctx context.Context) error {
	gateways := s.settings.gateways
	// Workers begin at random, so that they spread over the gateways.
	next := rand.IntN(len(gateways))
	failures := 0
	hasSubscribed := false
	for ; ctx.Err() == nil; _ = sleep(ctx, checkInterval) {
		if !s.needsLink() {
			continue
		}
		next = s.firstReady(ctx, next)
		address := gateways[next].tcp
		next = (next + 1) % len(gateways)
		err := s.addLink(ctx, address)
		switch {
		case err == nil:
			failures = 0
			hasSubscribed = true
		// Later, the cause may be one node's auth file.
		case isRefused(err) && !hasSubscribed:
			return err
		case ctx.Err() == nil:
			s.settings.log.Printf("%s: %v", address, err)
			failures++
			if failures%len(gateways) == 0 {
				_ = sleep(ctx, pauseAfterAllFailed)
			}
		}
	}
	return nil
}

// firstReady finds the next gateway that is ready. One that is cut off has jobs that the others have finished or
// cancelled.
func (s *subscription) firstReady(ctx context.Context, next int) int {
	gateways := s.settings.gateways
	if len(gateways) == 1 {
		return next
	}
	api := newHTTPAPI(s.settings)
	for step := range gateways {
		if index := (next + step) % len(gateways); api.isReady(ctx, gateways[index].http) {
			return index
		}
	}
	// If none is ready, one may still have jobs, or only its HTTP port is closed.
	return next
}

func (s *subscription) needsLink() bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if len(s.links) == 0 {
		return true
	}
	newest := s.links[len(s.links)-1]
	if !newest.isOpen() {
		return true
	}
	isFull := countJobs(s.links) >= s.concurrency
	// A gateway that stops closes a connection without jobs by itself.
	if isFull || len(newest.jobs) == 0 {
		s.quietSince = time.Now()
	}
	if isFull || len(s.links) >= connectionsMax {
		return false
	}
	hasStayedLong := len(s.settings.gateways) > 1 && time.Since(newest.openedAt) > stayMax
	return hasStayedLong || time.Since(s.quietSince) > quietMax
}

func (s *subscription) addLink(ctx context.Context, address string) error {
	l := &link{subscription: s, openedAt: time.Now(), jobs: map[*delivery]bool{}, stopped: make(chan struct{})}
	l.connection = newConnection(s.settings, address, 0, l)
	if err := l.request(ctx, s.subscribe); err != nil {
		l.close(err)
		return err
	}
	go l.keepTouching()
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.links = append(s.links, l)
	s.shareCredit()
	return nil
}

func (s *subscription) receive(l *link, message *nsq.Message) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if l.isStopping {
		l.send(nsq.Requeue(message.ID, 0))
		return
	}
	job := &delivery{message: message, answer: nsq.Requeue(message.ID, 0)}
	job.ctx, job.abort = context.WithCancel(l.alive)
	l.jobs[job] = true
	s.quietSince = time.Now()
	s.shareCredit()
	go func() {
		// A handler may also end its goroutine.
		defer s.end(l, job)
		s.handle(job)
	}()
}

func (s *subscription) end(l *link, job *delivery) {
	// With the mutex, no touch can follow the answer.
	s.mutex.Lock()
	job.abort()
	s.mutex.Unlock()
	l.send(job.answer)
	// The log comes after the answer, so that it does not delay the next job.
	if job.isDone {
		s.settings.log.Printf("%s is done", job.message.ID)
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	delete(l.jobs, job)
	s.shareCredit()
}

// shareCredit needs the mutex.
func (s *subscription) shareCredit() {
	if s.isClosed {
		return
	}
	newest := s.links[len(s.links)-1]
	var older []*link
	for _, l := range s.links[:len(s.links)-1] {
		l.setCredit(0)
		if len(l.jobs) > 0 {
			older = append(older, l)
		} else {
			s.closeLink(l)
		}
	}
	newest.setCredit(s.concurrency - countJobs(older))
	s.links = append(older, newest)
}

func (s *subscription) closeLink(l *link) {
	l.stop()
	s.closing.Go(l.closeWhenStopped)
}

func (s *subscription) jobs() []*delivery {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	var jobs []*delivery
	for _, l := range s.links {
		for job := range l.jobs {
			jobs = append(jobs, job)
		}
	}
	return jobs
}

func (s *subscription) stop() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for _, l := range s.links {
		l.stop()
	}
}

// close hands back the jobs whose handlers have not returned.
func (s *subscription) close() {
	s.mutex.Lock()
	s.isClosed = true
	for _, l := range s.links {
		for job := range l.jobs {
			l.send(nsq.Requeue(job.message.ID, 0))
		}
		s.closeLink(l)
	}
	s.mutex.Unlock()
	s.closing.Wait()
}

func countJobs(links []*link) int {
	count := 0
	for _, l := range links {
		count += len(l.jobs)
	}
	return count
}
