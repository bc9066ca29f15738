package main

import (
	"encoding/json"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nsqio/go-nsq"
)

const (
	orderedTopic = "payments"
	// This channel gets its consumer after the upgrade, so the home gathers its backlog from all nodes.
	gathered    = "gathered"
	keysPerNode = 4
	// Messages of a key that are published without a pause, so that they wait for each other.
	burst = 3
)

var orderedChannels = []string{working, gathered, waiting}

const orderedPolicy = `[[policy]]
topic = "payments"
key = "/key"
once = "1h"

[[policy]]
topic = "payments"
channel = "*"
in_order = true
`

type payment struct {
	Key    int `json:"key"`
	Number int `json:"number"`
}

type delivery struct {
	channel string
	payment
}

// The load on a topic with `in_order` and `once`. Each message is published twice.
type orderedLoad struct {
	nodes      cluster
	stopping   atomic.Bool
	publishers sync.WaitGroup
	consumers  []*nsq.Consumer

	sync.Mutex
	acknowledged []payment
	// The message id of each finished delivery. A repeat that is stored has another.
	finished       map[delivery]nsq.MessageID
	longestPublish time.Duration
}

func startOrderedLoad(nodes cluster) *orderedLoad {
	l := &orderedLoad{nodes: nodes, finished: map[delivery]nsq.MessageID{}}
	l.consume(working)
	for first := range nodes {
		l.publishers.Add(1)
		go l.publish(first)
	}
	return l
}

func (l *orderedLoad) publish(first int) {
	defer l.publishers.Done()
	producers := l.nodes.producers()
	defer stopAll(producers)
	at := first
	for turn := 0; !l.stopping.Load(); turn++ {
		for index := 0; index < burst; index++ {
			message := payment{Key: first*keysPerNode + turn%keysPerNode, Number: turn/keysPerNode*burst + index}
			for repeat := 0; repeat < 2; repeat++ {
				at = (at + 1) % len(producers)
				l.deliver(producers[at], message)
			}
			l.Lock()
			l.acknowledged = append(l.acknowledged, message)
			l.Unlock()
		}
		time.Sleep(15 * time.Millisecond)
	}
}

// Repeats a publish at one node until it is acknowledged.
func (l *orderedLoad) deliver(producer *nsq.Producer, message payment) {
	body, err := json.Marshal(message)
	must(err)
	hangs := time.AfterFunc(waitMax, func() { fail("%v has no answer after %v", message, waitMax) })
	defer hangs.Stop()
	for {
		began := time.Now()
		err := producer.Publish(orderedTopic, body)
		if err == nil {
			l.Lock()
			defer l.Unlock()
			l.longestPublish = longer(l.longestPublish, time.Since(began))
			return
		}
		if isRefusal(err) {
			fail("%v has answered %v with %v", producer, message, err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func (l *orderedLoad) consume(channel string) {
	handle := func(m *nsq.Message) { l.receive(channel, m) }
	l.consumers = append(l.consumers, l.nodes.consumer(orderedTopic, channel, l.nodes.config(), handle))
}

func (l *orderedLoad) receive(channel string, m *nsq.Message) {
	it := delivery{channel: channel}
	must(json.Unmarshal(m.Body, &it.payment))
	before := delivery{channel, payment{it.Key, it.Number - 1}}
	l.Lock()
	_, isInTurn := l.finished[before]
	if it.Number > 0 && !isInTurn {
		fail("%+v has come from %s before its predecessor was finished", it, m.NSQDAddress)
	}
	if id, isKnown := l.finished[it]; isKnown && id != m.ID {
		fail("%+v was stored twice, as %s and %s", it, id[:], m.ID[:])
	}
	l.Unlock()

	// The next message of the key must wait for this one, and so for its second attempt.
	if channel == working && it.Number%50 == 0 && m.Attempts == 1 {
		m.RequeueWithoutBackoff(200 * time.Millisecond)
		return
	}
	l.Lock()
	defer l.Unlock()
	l.finished[it] = m.ID
}

// Waits until further messages are acknowledged, and the channels have finished them and all earlier ones.
func (l *orderedLoad) flows(channels ...string) {
	wanted := l.count() + messagesPerStep
	eventually(func() error {
		if count := l.count(); count < wanted {
			return fmt.Errorf("%s lacks %d acknowledgements", orderedTopic, wanted-count)
		}
		return l.hasFinished(wanted, channels)
	})
}

func (l *orderedLoad) count() int {
	l.Lock()
	defer l.Unlock()
	return len(l.acknowledged)
}

func (l *orderedLoad) hasFinished(count int, channels []string) error {
	l.Lock()
	defer l.Unlock()
	for _, channel := range channels {
		for _, message := range l.acknowledged[:count] {
			if _, isFinished := l.finished[delivery{channel, message}]; !isFinished {
				return fmt.Errorf("%s/%s misses %+v", orderedTopic, channel, message)
			}
		}
	}
	return nil
}

// Checks that the upgraded nodes are one queue, which still has its backlog and its ids.
func (l *orderedLoad) checkOneQueue() {
	eventually(func() error { return l.nodes.hasOneHome(orderedTopic) })
	l.Lock()
	oldest := append([]payment{}, l.acknowledged[:messagesPerStep]...)
	l.Unlock()
	producers := l.nodes.producers()
	defer stopAll(producers)
	for index, message := range oldest {
		l.deliver(producers[index%len(producers)], message)
	}
	l.consume(gathered)
	l.flows(working, gathered)
}

// Ends the load when all channels have had every acknowledged message.
func (l *orderedLoad) finish() (summary string) {
	l.stopping.Store(true)
	l.publishers.Wait()
	l.consume(waiting)
	eventually(func() error { return l.hasFinished(l.count(), orderedChannels) })
	stopConsumers(l.consumers)
	return fmt.Sprintf("%d ordered messages, none missing; the longest publish took %d ms",
		l.count(), l.longestPublish.Milliseconds())
}
