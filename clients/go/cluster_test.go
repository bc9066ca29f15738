package grapevine

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestAddresses(t *testing.T) {
	for address, wanted := range map[string]gateway{
		"n1":            {"n1:4155", "n1:4156"},
		" n1:5000":      {"n1:5000", "n1:5001"},
		"n1:5000:80":    {"n1:5000", "n1:80"},
		"[::1]:5000:80": {"[::1]:5000", "[::1]:80"},
	} {
		if found, err := parseGateway(address); err != nil || found != wanted {
			t.Errorf("%q is %v, %v", address, found, err)
		}
	}
	for _, address := range []string{"", "::1", "n1:", "n1:0", "n1:65535", "http://n1"} {
		if _, err := parseGateway(address); err == nil {
			t.Errorf("%q is accepted", address)
		}
	}
}

func TestArgumentsOverrideTheEnvironment(t *testing.T) {
	path := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(path, []byte("from the file\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("GATEWAYS", "n1,n2")
	t.Setenv("SECRET_FILE", path)
	t.Setenv("CA_FILE", "")
	s, err := Cluster{}.settings()
	if err != nil || len(s.gateways) != 2 || s.secret != "from the file" || s.tls != nil {
		t.Errorf("%+v, %v", s, err)
	}
	s, err = Cluster{Gateways: []string{"n3"}, Secret: "given"}.settings()
	if err != nil || len(s.gateways) != 1 || s.secret != "given" {
		t.Errorf("%+v, %v", s, err)
	}
}

func TestTheDelayIsRoundedUpAndComesBeforeKeyAndID(t *testing.T) {
	command, err := publishCommand("t", []byte("x"), PublishOptions{Delay: 1500 * time.Microsecond, Key: "k", ID: "i"})
	if err != nil {
		t.Fatal(err)
	}
	var written bytes.Buffer
	if _, err := command.WriteTo(&written); err != nil || written.String() != "DPUB t 2 key=k id=i\n\x00\x00\x00\x01x" {
		t.Errorf("%q, %v", written.String(), err)
	}
}
