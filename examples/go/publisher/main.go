// Publishes each line of its input as a job, with go-nsq.
package main

import (
	"bufio"
	"fmt"
	"log"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"emails/settings"

	"github.com/nsqio/go-nsq"
)

// The default of the nodes' max_msg_size.
const maxJobBytes = 1 << 20

// A publisher stays with one gateway until that fails. Goroutines may share it.
type publisher struct {
	producers []*nsq.Producer
	current   atomic.Int32
}

func newPublisher(cluster *settings.Settings) (*publisher, error) {
	config := cluster.Config()
	// Publish has no timeout of its own. By default, it waits a minute for a gateway that hangs.
	config.HeartbeatInterval = 5 * time.Second
	config.ReadTimeout = 10 * time.Second
	p := &publisher{}
	for _, address := range cluster.Gateways("4155") {
		producer, err := nsq.NewProducer(address, config)
		if err != nil {
			return nil, err
		}
		producer.SetLoggerLevel(nsq.LogLevelWarning)
		p.producers = append(p.producers, producer)
	}
	return p, nil
}

func (p *publisher) publish(topic string, body []byte) error {
	deadline := time.Now().Add(time.Minute)
	for {
		index := p.current.Load()
		err := p.producers[index].Publish(topic, body)
		if err == nil {
			return nil
		}
		// No gateway accepts an invalid topic, or a message that is too large.
		if strings.HasPrefix(err.Error(), "E_BAD_") || time.Now().After(deadline) {
			return err
		}
		log.Printf("%s: %v", p.producers[index], err)
		p.current.CompareAndSwap(index, (index+1)%int32(len(p.producers)))
		time.Sleep(500 * time.Millisecond)
	}
}

func main() {
	cluster, err := settings.Read()
	if err != nil {
		log.Fatal(err)
	}
	p, err := newPublisher(cluster)
	if err != nil {
		log.Fatal(err)
	}
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, maxJobBytes+1)
	for lines.Scan() {
		job := strings.TrimSpace(lines.Text())
		if job == "" {
			continue
		}
		if err := p.publish(cluster.Topic, []byte(job)); err != nil {
			log.Fatal(err)
		}
		fmt.Println("published", job)
	}
	if err := lines.Err(); err != nil {
		log.Fatal(err)
	}
}
