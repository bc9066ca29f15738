// The client of ../one-queue that uses go-nsq. ../stock.py describes its arguments and its output.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"time"

	"github.com/nsqio/go-nsq"
)

const (
	topic = "orders"
	// Messages of a key that are published without a pause, so that they wait for each other.
	burst    = 5
	workers  = 20
	handlers = 50
)

var (
	address  = flag.String("address", "", "the TCP address for publishes")
	lookup   = flag.String("lookup", "", "the HTTP address for lookups")
	channel  = flag.String("channel", "", "the channel to consume")
	firstKey = flag.Int("first-key", 0, "the first key to publish")
	keys     = flag.Int("keys", 0, "the number of keys")
	perKey   = flag.Int("per-key", 0, "the number of messages of each key")
	seconds  = flag.Float64("seconds", 0, "the time over which the publishes are spread")
)

type body struct {
	Key    int `json:"key"`
	Number int `json:"number"`
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func now() float64 { return float64(time.Now().UnixNano()) / 1e9 }

// Repeats a publish until it is acknowledged.
func publish(producer *nsq.Producer, message body) {
	text, err := json.Marshal(message)
	must(err)
	for began := now(); producer.Publish(topic, text) != nil; began = now() {
		fmt.Printf("failed %d %d %f %f\n", message.Key, message.Number, began, now())
		time.Sleep(50 * time.Millisecond)
	}
}

func work(worker int, producers []*nsq.Producer) {
	start := time.Now()
	for first := 0; first < *perKey; first += burst {
		for key := worker; key < *keys; key += workers {
			share := (float64(first) + burst*float64(key)/float64(*keys)) / float64(*perKey)
			time.Sleep(time.Until(start.Add(time.Duration(share * *seconds * float64(time.Second)))))
			for number := first; number < first+burst && number < *perKey; number++ {
				message := body{*firstKey + key, number}
				publish(producers[number%len(producers)], message)
				publish(producers[(number+1)%len(producers)], message)
				fmt.Printf("published %d %d\n", message.Key, message.Number)
			}
		}
	}
}

func handle(m *nsq.Message) error {
	began := now()
	var message body
	must(json.Unmarshal(m.Body, &message))
	time.Sleep(time.Duration(rand.Intn(10)) * time.Millisecond)
	fmt.Printf("handled %d %d %f %f %s\n", message.Key, message.Number, began, now(), m.ID[:])
	return nil
}

func main() {
	flag.Parse()
	config := nsq.NewConfig()
	config.MaxInFlight, config.MaxAttempts, config.LookupdPollInterval = handlers, 0, time.Second
	consumer, err := nsq.NewConsumer(topic, *channel, config)
	must(err)
	consumer.SetLoggerLevel(nsq.LogLevelWarning)
	consumer.AddConcurrentHandlers(nsq.HandlerFunc(handle), handlers)
	must(consumer.ConnectToNSQLookupd(*lookup))

	// The load balancer gives each connection another node.
	producers := make([]*nsq.Producer, 5)
	for index := range producers {
		producers[index], err = nsq.NewProducer(*address, nsq.NewConfig())
		must(err)
		producers[index].SetLoggerLevel(nsq.LogLevelWarning)
	}
	for worker := 0; worker < workers; worker++ {
		go work(worker, producers)
	}
	<-consumer.StopChan
}
