// Replaces three nodes of the last release with the present build under load, and goes back. See README.md.
package main

import (
	"fmt"
	"os"
	"time"
)

const (
	// The longest time from the first try of a publish to its acknowledgement.
	refusedMax = time.Second
	// How long a condition may take to come true.
	waitMax = 60 * time.Second
	// Messages that each node acknowledges between two steps.
	messagesPerStep = 300
)

// The folder of the nodes' files and logs. It stays after a failure.
var folder string

// The nodes end with this process, because it is the first one of its namespace.
func fail(format string, arguments ...any) {
	fmt.Printf("FAILED: %s\nFiles and logs are in %s\n", fmt.Sprintf(format, arguments...), folder)
	os.Exit(1)
}

func must(err error) {
	if err != nil {
		fail("%v", err)
	}
}

func longer(a, b time.Duration) time.Duration {
	if a > b {
		return a
	}
	return b
}

// Waits until `check` has no objection.
func eventually(check func() error) {
	deadline := time.Now().Add(waitMax)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			fail("after %v: %v", waitMax, err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// The settings of one run.
type setup struct {
	replicas  int
	isGuarded bool
}

func (it setup) String() string {
	if it.isGuarded {
		return fmt.Sprintf("replicas=%d, all guards", it.replicas)
	}
	return fmt.Sprintf("replicas=%d", it.replicas)
}

func thereAndBack(last, present string, it setup) {
	var err error
	folder, err = os.MkdirTemp("", "grapevine-upgrade-")
	must(err)
	nodes := newCluster(present, it)
	for _, node := range nodes {
		node.start(last)
		for _, name := range []string{topic, crossingTopic} {
			node.post("/topic/create?topic=" + name)
			node.post("/channel/create?topic=" + name + "&channel=" + working)
			node.post("/channel/create?topic=" + name + "&channel=" + waiting)
		}
		node.post("/topic/create?topic=" + orderedTopic)
		for _, channel := range orderedChannels {
			node.post("/channel/create?topic=" + orderedTopic + "&channel=" + channel)
		}
	}
	eventually(nodes.agree)

	load := startLoad(nodes)
	ordered := startOrderedLoad(nodes)
	load.flows()
	ordered.flows(working)
	var longestStop time.Duration
	replace := func(node *node, start func()) {
		began := time.Now()
		node.stop()
		start()
		longestStop = longer(longestStop, time.Since(began))
		eventually(nodes.agree)
		load.flows()
		ordered.flows(working)
		nodes.checkCrossing()
	}
	for _, node := range nodes {
		replace(node, func() { node.start(present) })
	}
	ordered.checkOneQueue()
	for _, node := range nodes {
		// The last release need not read what the present one writes.
		node.drain()
		replace(node, func() { node.startEmpty(last) })
	}

	summary := load.finish()
	orderedSummary := ordered.finish()
	for _, node := range nodes {
		node.stop()
	}
	fmt.Printf("%v: %s; a node was away for at most %d ms\n", it, summary, longestStop.Milliseconds())
	fmt.Printf("%v: %s\n", it, orderedSummary)
	must(os.RemoveAll(folder))
}

func main() {
	if len(os.Args) != 3 {
		fmt.Println("Use tests/upgrade/run.")
		os.Exit(2)
	}
	for _, it := range []setup{{replicas: 1}, {replicas: 2}, {replicas: 2, isGuarded: true}} {
		thereAndBack(os.Args[1], os.Args[2], it)
	}
}
