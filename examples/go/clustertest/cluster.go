// Package clustertest runs a temporary Grapevine cluster for a test. It needs grapevine in the PATH.
package clustertest

import (
	"encoding/json"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// Cluster has the addresses that `grapevine cluster -json` prints.
type Cluster struct {
	Control string
	Nodes   []struct {
		GatewayTCP  string `json:"gateway_tcp_address"`
		GatewayHTTP string `json:"gateway_http_address"`
	}
}

// Start returns when the cluster is ready. The cluster ends with the test.
func Start(t *testing.T, flags ...string) Cluster {
	t.Helper()
	command := exec.Command("grapevine", append([]string{"cluster", "-json", "-free-ports"}, flags...)...)
	command.Stderr = os.Stderr
	output, err := command.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := command.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		command.Process.Signal(os.Interrupt)
		command.Wait()
	})
	var cluster Cluster
	if err := json.NewDecoder(output).Decode(&cluster); err != nil {
		t.Fatal("the cluster did not start: ", err)
	}
	return cluster
}

// Do causes a fault, such as "kill n1", and returns when all nodes have noticed it.
func (cluster Cluster) Do(t *testing.T, fault string) {
	t.Helper()
	response, err := http.Post(cluster.Control, "text/plain", strings.NewReader(fault))
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	answer, _ := io.ReadAll(response.Body)
	var report struct{ Agreed bool }
	if json.Unmarshal(answer, &report) != nil || !report.Agreed {
		t.Fatalf("%s: %s", fault, answer)
	}
}
