package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

const httpPort, httpsPort, gatewayPort, lookupPort = 4151, 4152, 4156, 4161

// A node has an address of its own, with the usual ports, and the same flags for both programs.
type node struct {
	host, data string
	flags      []string
	process    *exec.Cmd
	// nil if every client may do everything.
	guards *guards
}

type cluster []*node

func newCluster(program string, it setup) (nodes cluster) {
	common := []string{
		fileFlag("gossip-key-file", run(program, "key", "new")), fileFlag("policy-file", []byte(orderedPolicy)),
	}
	var guards *guards
	if it.isGuarded {
		guards = newGuards()
		common = append(common, guards.flags...)
	}
	for number := 1; number <= 3; number++ {
		host := fmt.Sprintf("127.0.0.%d", number)
		data := filepath.Join(folder, host)
		must(os.Mkdir(data, 0o700))
		nodes = append(nodes, &node{host: host, data: data, guards: guards, flags: append([]string{
			"nsqd", "-data-path=" + data, "-broadcast-address=" + host, "-cluster-name=upgrade",
			"-tcp-address=" + host + ":4150", "-http-address=" + host + ":4151", "-lookup-tcp-address=",
			"-lookup-http-address=" + host + ":4161", "-gossip-address=" + host + ":4162",
			"-gossip-seed-address=127.0.0.1:4162", "-gossip-seed-address=127.0.0.2:4162",
			"-https-address=" + host + ":4152",
			"-gateway-tcp-address=" + host + ":4155", "-gateway-http-address=" + host + ":4156",
			fmt.Sprint("-node-id=", number), fmt.Sprint("-replicas=", it.replicas),
			// So that the present program reads several files of the last one.
			"-max-bytes-per-file=65536",
		}, common...)})
	}
	return nodes
}

func run(program string, arguments ...string) []byte {
	output, err := exec.Command(program, arguments...).CombinedOutput()
	if err != nil {
		fail("%s %v: %v\n%s", program, arguments, err, output)
	}
	return output
}

func (n *node) start(program string) {
	log, err := os.OpenFile(n.data+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	must(err)
	defer log.Close()
	fmt.Fprintln(log, "====", program)
	n.process = exec.Command(program, n.flags...)
	n.process.Stdout, n.process.Stderr = log, log
	must(n.process.Start())
	eventually(func() error { return n.request("GET", httpPort, "/health/ready", nil) })
}

// Starts the node as a new member, without its data.
func (n *node) startEmpty(program string) {
	must(os.Rename(n.data, n.data+".drained"))
	must(os.Mkdir(n.data, 0o700))
	n.start(program)
}

// Waits until the other nodes have all messages of this one.
func (n *node) drain() {
	n.post("/drain")
	eventually(func() error {
		var progress map[string]any
		if err := n.request("GET", httpPort, "/drain", &progress); err != nil {
			return err
		}
		if progress["drained"] != true {
			return fmt.Errorf("%s is not drained: %v", n.host, progress)
		}
		return nil
	})
}

// Stops the node as systemd does.
func (n *node) stop() {
	must(n.process.Process.Signal(syscall.SIGTERM))
	late := time.AfterFunc(waitMax, func() { fail("%s does not stop", n.host) })
	defer late.Stop()
	if err := n.process.Wait(); err != nil {
		fail("%s ended with %v", n.host, err)
	}
}

func (n *node) post(path string) { must(n.request("POST", httpPort, path, nil)) }

func (n *node) request(method string, port int, path string, answer any) error {
	scheme, transport := "http", &http.Transport{DisableKeepAlives: true}
	if n.guards != nil && port != lookupPort {
		scheme, transport.TLSClientConfig = "https", n.guards.tls
		if port == httpPort {
			port = httpsPort
		}
	}
	request, err := http.NewRequest(method, fmt.Sprintf("%s://%s:%d%s", scheme, n.host, port, path), nil)
	must(err)
	if n.guards != nil {
		request.Header.Set("Authorization", "Bearer "+operatorSecret)
	}
	web := http.Client{Timeout: 10 * time.Second, Transport: transport}
	response, err := web.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", request.URL, response.Status)
	}
	if answer == nil {
		return nil
	}
	return json.NewDecoder(response.Body).Decode(answer)
}

// Each node names all nodes in its lookup.
func (nodes cluster) agree() error {
	for _, node := range nodes {
		var lookup struct{ Producers []any }
		if err := node.request("GET", lookupPort, "/lookup?topic="+topic, &lookup); err != nil {
			return err
		}
		if len(lookup.Producers) != len(nodes) {
			return fmt.Errorf("the lookup of %s has %d nodes", node.host, len(lookup.Producers))
		}
	}
	return nil
}

// Exactly one node is the home of a topic.
func (nodes cluster) hasOneHome(topic string) error {
	var homes []string
	for _, node := range nodes {
		var report struct {
			HomeOf []string `json:"home_of"`
		}
		if err := node.request("GET", httpPort, "/health/report", &report); err != nil {
			return err
		}
		for _, name := range report.HomeOf {
			if name == topic {
				homes = append(homes, node.host)
			}
		}
	}
	if len(homes) != 1 {
		return fmt.Errorf("the homes of %s are %v", topic, homes)
	}
	return nil
}
