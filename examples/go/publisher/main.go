// Publishes each line of its input as a job.
package main

import (
	"bufio"
	"fmt"
	"log"
	"os"
	"strings"

	"grapevine"
)

func main() {
	topic := grapevine.Getenv("TOPIC", "emails")
	publisher, err := grapevine.NewPublisher()
	if err != nil {
		log.Fatal(err)
	}
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, grapevine.MaxJobBytes+1)
	for lines.Scan() {
		job := strings.TrimSpace(lines.Text())
		if job == "" {
			continue
		}
		if err := publisher.Publish(topic, []byte(job)); err != nil {
			log.Fatal(err)
		}
		fmt.Println("published", job)
	}
	if err := lines.Err(); err != nil {
		log.Fatal(err)
	}
}
