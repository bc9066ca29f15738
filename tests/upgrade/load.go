package main

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nsqio/go-nsq"
)

const (
	topic = "orders"
	// This channel has consumers all the time.
	working = "working"
	// This one gets its consumer at the end, so all its messages go through both changes of the program.
	waiting = "waiting"
	// Of deferred messages: longer than a restart.
	delay = 2 * time.Second
)

// A publisher repeats a message until it is acknowledged, so in the end all of them are.
type message struct {
	notBefore time.Time
	// How often it was finished in each channel.
	finished map[string]int
}

// Clients of go-nsq, and what they have seen.
type load struct {
	nodes      cluster
	stopping   atomic.Bool
	publishers sync.WaitGroup
	consumers  []*nsq.Consumer

	sync.Mutex
	messages       []*message
	acknowledgedBy map[*node]int
	deliveredBy    map[string]int
	longestPublish time.Duration
}

func startLoad(nodes cluster) *load {
	l := &load{nodes: nodes, acknowledgedBy: map[*node]int{}, deliveredBy: map[string]int{}}
	l.consume(working)
	l.consume(working)
	for first := range nodes {
		l.publishers.Add(1)
		go l.publish(first)
	}
	return l
}

func body(number int) string {
	return fmt.Sprintf("%d %s", number, strings.Repeat(strconv.Itoa(number), number%50))
}

func (l *load) compose(count int, notBefore time.Time) (bodies [][]byte) {
	l.Lock()
	defer l.Unlock()
	for len(bodies) < count {
		bodies = append(bodies, []byte(body(len(l.messages))))
		l.messages = append(l.messages, &message{notBefore: notBefore, finished: map[string]int{}})
	}
	return bodies
}

// Sends PUB, MPUB and DPUB in turn to one node, and to the next one while the connection fails.
func (l *load) publish(first int) {
	defer l.publishers.Done()
	producers := l.nodes.producers()
	defer stopAll(producers)
	for turn := 0; !l.stopping.Load(); turn++ {
		count, send := l.command(turn, time.Now())
		l.deliver(producers, first, count, send)
		time.Sleep(5 * time.Millisecond)
	}
}

func (l *load) deliver(producers []*nsq.Producer, first, count int, send func(*nsq.Producer) error) {
	began := time.Now()
	hangs := time.AfterFunc(waitMax, func() { fail("a publish has no answer after %v", waitMax) })
	defer hangs.Stop()
	var tries strings.Builder
	var waited time.Duration
	for at := first; ; at = (at + 1) % len(producers) {
		node, asked := l.nodes[at], time.Now()
		err := send(producers[at])
		waited += time.Since(asked)
		fmt.Fprintf(&tries, "\n  %s after %v, error: %v", node.host, time.Since(began), err)
		if waited > refusedMax {
			fail("the publish of %s has waited too long:%s", began.Format("15:04:05.000"), &tries)
		}
		if isRefusal(err) {
			fail("%s has answered a publish with %v", node.host, err)
		}
		if err == nil {
			l.acknowledge(count, node, waited)
			return
		}
	}
}

func (l *load) command(turn int, now time.Time) (count int, send func(*nsq.Producer) error) {
	switch turn % 3 {
	case 0:
		bodies := l.compose(1, now)
		return len(bodies), func(p *nsq.Producer) error { return p.Publish(topic, bodies[0]) }
	case 1:
		bodies := l.compose(5, now)
		return len(bodies), func(p *nsq.Producer) error { return p.MultiPublish(topic, bodies) }
	default:
		// The clock of a node may lag by some milliseconds.
		bodies := l.compose(1, now.Add(delay-100*time.Millisecond))
		return len(bodies), func(p *nsq.Producer) error { return p.DeferredPublish(topic, delay, bodies[0]) }
	}
}

func (l *load) acknowledge(count int, by *node, waited time.Duration) {
	l.Lock()
	defer l.Unlock()
	l.acknowledgedBy[by] += count
	l.longestPublish = longer(l.longestPublish, waited)
}

func (l *load) consume(channel string) {
	handle := func(m *nsq.Message) { l.receive(channel, m) }
	l.consumers = append(l.consumers, l.nodes.consumer(topic, channel, l.nodes.config(), handle))
}

func (l *load) receive(channel string, m *nsq.Message) {
	first, _, _ := strings.Cut(string(m.Body), " ")
	number, err := strconv.Atoi(first)
	if err != nil || string(m.Body) != body(number) {
		fail("a message is damaged: %q", m.Body)
	}
	if channel == working && number%20 == 0 && m.Attempts == 1 {
		m.RequeueWithoutBackoff(delay)
		return
	}
	l.Lock()
	defer l.Unlock()
	if early := time.Until(l.messages[number].notBefore); early > 0 {
		fail("message %d has come %v early from %s", number, early, m.NSQDAddress)
	}
	l.messages[number].finished[channel]++
	l.deliveredBy[m.NSQDAddress]++
}

// Waits until each node has acknowledged and delivered further messages.
func (l *load) flows() {
	l.Lock()
	l.acknowledgedBy, l.deliveredBy = map[*node]int{}, map[string]int{}
	l.Unlock()
	eventually(func() error {
		l.Lock()
		defer l.Unlock()
		for _, node := range l.nodes {
			in, out := l.acknowledgedBy[node], l.deliveredBy[node.host+":4150"]
			if in < messagesPerStep || out < messagesPerStep/2 {
				return fmt.Errorf("%s has acknowledged %d messages and delivered %d", node.host, in, out)
			}
		}
		return nil
	})
}

// Ends the load when both channels have had every acknowledged message.
func (l *load) finish() (summary string) {
	l.stopping.Store(true)
	l.publishers.Wait()
	l.consume(waiting)
	eventually(func() error {
		l.Lock()
		defer l.Unlock()
		twice := 0
		for _, channel := range []string{working, waiting} {
			var missing []int
			for number, message := range l.messages {
				if count := message.finished[channel]; count == 0 {
					missing = append(missing, number)
				} else if count > 1 {
					twice++
				}
			}
			if len(missing) != 0 {
				return fmt.Errorf("channel %s misses %d messages; the first is %d", channel, len(missing), missing[0])
			}
		}
		summary = fmt.Sprintf("%d messages, none missing, %d twice; the longest publish took %d ms",
			len(l.messages), twice, l.longestPublish.Milliseconds())
		return nil
	})
	stopConsumers(l.consumers)
	return summary
}
