package main

import (
	"fmt"
	"net/url"
	"sync"
	"time"

	"github.com/nsqio/go-nsq"
)

// It has no home, so a node reaches the messages of the others as their client, with TLS and its caller's secret.
const crossingTopic = "crossing"

// Checks the requests and connections that each node makes to the others for its clients.
func (nodes cluster) checkCrossing() {
	for at, through := range nodes {
		eventually(through.seesAllNodes)
		bodies := nodes.publishToEach()
		through.takeOverHTTP(bodies, nodes[(at+1)%len(nodes)])
		through.consumeAtGateway(bodies, nodes.config())
	}
}

func (nodes cluster) publishToEach() (bodies []string) {
	producers := nodes.producers()
	defer stopAll(producers)
	for at, producer := range producers {
		bodies = append(bodies, nodes[at].host+" at "+time.Now().Format(time.StampMicro))
		must(producer.Publish(crossingTopic, []byte(bodies[at])))
	}
	return bodies
}

// The gateway's sums lack no node.
func (n *node) seesAllNodes() error {
	var stats struct {
		MissingNodes []any `json:"missing_nodes"`
	}
	if err := n.request("GET", gatewayPort, "/stats?format=json", &stats); err != nil {
		return err
	}
	if len(stats.MissingNodes) != 0 {
		return fmt.Errorf("the gateway of %s misses %v", n.host, stats.MissingNodes)
	}
	return nil
}

// Takes messages here until all of `bodies` are finished at another node.
func (n *node) takeOverHTTP(bodies []string, finisher *node) {
	var finished sync.Map
	eventually(func() error {
		var taken struct {
			Messages []struct{ Receipt, Body string }
		}
		must(n.request("POST", httpPort, "/message/take?count=10&topic="+crossingTopic+"&channel="+waiting, &taken))
		for _, message := range taken.Messages {
			finisher.post("/message/finish?receipt=" + url.QueryEscape(message.Receipt))
			finished.Store(message.Body, true)
		}
		return hasAll("a take at "+n.host, &finished, bodies)
	})
}

// Consumes at this node's gateway until all of `bodies` have come.
func (n *node) consumeAtGateway(bodies []string, config *nsq.Config) {
	var seen sync.Map
	consumer := unconnectedConsumer(crossingTopic, working, config, func(m *nsq.Message) {
		seen.Store(string(m.Body), true)
	})
	must(consumer.ConnectToNSQD(n.host + ":4155"))
	eventually(func() error { return hasAll("the gateway of "+n.host, &seen, bodies) })
	stopConsumers([]*nsq.Consumer{consumer})
}

func hasAll(who string, seen *sync.Map, bodies []string) error {
	for _, body := range bodies {
		if _, isSeen := seen.Load(body); !isSeen {
			return fmt.Errorf("%s does not deliver the message %q", who, body)
		}
	}
	return nil
}
