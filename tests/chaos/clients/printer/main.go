// The consumer of ../../fleet. It finds the nodes by /lookup, and prints the attempts and the body of each message
// before it finishes that message. After SIGTERM it closes its connections cleanly, and exits with 0.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/nsqio/go-nsq"
)

// More than there are nodes, or some connections would have RDY 0.
const maxInFlight = 2500

var (
	lookup  = flag.String("lookup", "", "the HTTP address for lookups")
	topic   = flag.String("topic", "", "the topic to consume")
	channel = flag.String("channel", "", "the channel to consume")
	isStock = flag.Bool("stock", false, "poll as rarely as by default, with the max_in_flight of NSQ's tools")
)

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func handle(m *nsq.Message) error {
	_, err := fmt.Printf("%d %s\n", m.Attempts, m.Body)
	return err
}

func main() {
	flag.Parse()
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM)

	config := nsq.NewConfig()
	if *isStock {
		config.MaxInFlight = 200
	} else {
		config.MaxInFlight = maxInFlight
		// A machine of this test may not live for the default of a minute.
		config.LookupdPollInterval = 2 * time.Second
	}
	consumer, err := nsq.NewConsumer(*topic, *channel, config)
	must(err)
	consumer.SetLoggerLevel(nsq.LogLevelWarning)
	consumer.AddHandler(nsq.HandlerFunc(handle))
	must(consumer.ConnectToNSQLookupd(*lookup))

	<-signals
	consumer.Stop()
	<-consumer.StopChan
}
