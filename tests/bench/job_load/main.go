// Measures what publishers and workers of a job queue wait for, with the stock client of each system.
// It prints one JSON object, with times in milliseconds. tests/bench/jobs.py starts the servers, and runs it.
package main

import (
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	bodyBytes   = 1024
	inFlightMax = 200
	waitMax     = time.Minute
)

// A cluster of three nodes, which are known by their index.
type system interface {
	// Creates a topic with one group of workers.
	create(topic string)
	// The node that stores the topic's messages first.
	leader(topic string) int
	// The node that delivers them.
	deliverer(topic string) int
	// Connects to a node. The function that it returns publishes without waiting for the answer.
	publisher(node int, acknowledged func(body []byte)) func(topic string, body []byte)
	// Starts a worker that acknowledges each message.
	consume(node int, topic string, handle func(body []byte)) error
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// The time at which each message first had an event, such as its acknowledgement.
type arrivals struct {
	mutex   sync.Mutex
	times   []time.Time
	missing int
	done    chan struct{}
}

func newArrivals(count int) *arrivals {
	return &arrivals{times: make([]time.Time, count), missing: count, done: make(chan struct{})}
}

func (a *arrivals) note(body []byte) {
	now, index := time.Now(), binary.BigEndian.Uint64(body[1:])
	a.mutex.Lock()
	defer a.mutex.Unlock()
	if !a.times[index].IsZero() {
		return
	}
	a.times[index] = now
	if a.missing--; a.missing == 0 {
		close(a.done)
	}
}

func (a *arrivals) wait(what string) []time.Time {
	select {
	case <-a.done:
	case <-time.After(waitMax):
		log.Fatalf("not all messages were %s within %v", what, waitMax)
	}
	return a.times
}

// A body begins with the number of its round, and its index in that round.
func message(round int, index int) []byte {
	body := make([]byte, bodyBytes)
	body[0] = byte(round)
	binary.BigEndian.PutUint64(body[1:], uint64(index))
	return body
}

func milliseconds(duration time.Duration) float64 {
	return duration.Seconds() * 1000
}

// The file with the counters of a block device, such as /sys/block/loop0/stat. Empty if writes are not counted.
type device string

// The number of writes that the device has completed.
func (d device) writes() int {
	if d == "" {
		return 0
	}
	const writesField = 4
	counters := strings.Fields(string(must(os.ReadFile(string(d)))))
	return must(strconv.Atoi(counters[writesField]))
}

// Messages that are published without a break, and whose results begin with the same prefix.
type round struct {
	prefix       string
	count        int
	acknowledged *arrivals
	delivered    *arrivals
}

func newRound(prefix string, count int) round {
	return round{prefix, count, newArrivals(count), newArrivals(count)}
}

// Latency counts from the time at which a message was due, so that a stalled publisher hides nothing.
func atFixedRate(cluster system, topics []string, rate int, duration time.Duration, disk device) map[string]float64 {
	interval := time.Second / time.Duration(rate)
	// The first second makes the topics' first files. The steady state begins when each topic has had its answer.
	rounds := []round{newRound("first_", max(rate, len(topics))), newRound("", int(duration/interval))}
	leader := cluster.leader(topics[0])
	for _, topic := range topics {
		check(cluster.consume((leader+1)%3, topic, func(body []byte) { rounds[body[0]].delivered.note(body) }))
	}
	publish := cluster.publisher(leader, func(body []byte) { rounds[body[0]].acknowledged.note(body) })

	results := map[string]float64{}
	for number, round := range rounds {
		writesBefore := disk.writes()
		start := time.Now()
		due := func(index int) time.Time { return start.Add(time.Duration(index) * interval) }
		for index := range round.count {
			sleepUntil(due(index))
			publish(topics[index%len(topics)], message(number, index))
		}
		for name, events := range map[string]*arrivals{"acknowledged": round.acknowledged, "delivered": round.delivered} {
			var waits []time.Duration
			for index, at := range events.wait(name) {
				waits = append(waits, at.Sub(due(index)))
			}
			slices.Sort(waits)
			results[round.prefix+name+"_p50"] = milliseconds(waits[len(waits)/2])
			results[round.prefix+name+"_p99"] = milliseconds(waits[len(waits)*99/100])
		}
		if disk != "" {
			results[round.prefix+"device_writes"] = float64(disk.writes()-writesBefore) / float64(round.count)
		}
	}
	return results
}

// Go's own timers are up to a millisecond late, which is more than some systems take.
func sleepUntil(due time.Time) {
	for time.Until(due) > 0 {
		rest := syscall.NsecToTimespec(time.Until(due).Nanoseconds())
		_ = syscall.Nanosleep(&rest, nil) // after a signal, the loop sleeps on
	}
}

// Kills the node that would deliver a backlog, and waits until a worker at another node has all of it.
func afterCrash(cluster system, topic string, processes []string) map[string]float64 {
	const backlog = 300
	acknowledged, delivered := newArrivals(backlog), newArrivals(backlog)
	victim := cluster.deliverer(topic)
	publish := cluster.publisher(cluster.leader(topic), acknowledged.note)
	for index := range backlog {
		publish(topic, message(0, index))
	}
	acknowledged.wait("acknowledged")

	killed := time.Now()
	check(syscall.Kill(must(strconv.Atoi(processes[victim])), syscall.SIGKILL))
	// Some systems refuse a worker until they have a new leader.
	for cluster.consume((victim+1)%3, topic, delivered.note) != nil && time.Since(killed) < waitMax {
		time.Sleep(20 * time.Millisecond)
	}
	last := slices.MaxFunc(delivered.wait("delivered"), time.Time.Compare)
	return map[string]float64{"failover": milliseconds(last.Sub(killed))}
}

func main() {
	kind := flag.String("system", "", "nsq, jetstream or rabbitmq")
	addresses := flag.String("nodes", "", "the addresses of the three nodes, separated by commas")
	http := flag.String("http", "", "for nsq: the HTTP address of the first node")
	caFile := flag.String("tls-root-ca-file", "", "for nsq: use TLS and trust this CA; -http is then the HTTPS address")
	name := flag.String("name", "jobs", "the beginning of the topics' names")
	topicCount := flag.Int("topics", 1, "the number of topics, which get messages in turn")
	rate := flag.Int("rate", 2000, "messages a second")
	duration := flag.Duration("duration", 4*time.Second, "how long to measure")
	kill := flag.String("kill", "", "the process ids of the nodes: measures a failover instead")
	statistics := flag.String("device-statistics", "", "a file /sys/block/*/stat: also reports its writes per message")
	flag.Parse()

	nodes := strings.Split(*addresses, ",")
	systems := map[string]system{
		"nsq":       newNSQ(nodes, *http, *caFile),
		"jetstream": newJetStream(nodes),
		"rabbitmq":  newRabbitMQ(nodes),
	}
	cluster := systems[*kind]
	if cluster == nil || len(nodes) != 3 {
		flag.Usage()
		os.Exit(2)
	}
	topics := make([]string, *topicCount)
	for index := range topics {
		topics[index] = fmt.Sprintf("%s%d", *name, index)
		cluster.create(topics[index])
	}
	if *kill != "" {
		check(json.NewEncoder(os.Stdout).Encode(afterCrash(cluster, topics[0], strings.Split(*kill, ","))))
		return
	}
	check(json.NewEncoder(os.Stdout).Encode(atFixedRate(cluster, topics, *rate, *duration, device(*statistics))))
}
