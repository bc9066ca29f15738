package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"time"
)

const (
	clientSecret   = "of the shop"
	operatorSecret = "of the operator"
)

// No role is open to everyone, so each request between nodes must carry its caller's secret.
var authFile = fmt.Sprintf(`[[client]]
secret = %q
[[client.permit]]
topic = ".*"
channels = [".*"]
permissions = ["subscribe", "publish"]

[[client]]
secret = %q
http = ["admin"]
`, clientSecret, operatorSecret)

// Mutual TLS, AUTH and roles. A cluster always has a gossip key.
type guards struct {
	// For the nodes.
	flags []string
	// For their clients.
	tls *tls.Config
}

func newGuards() *guards {
	authority := issue(1, nil, &x509.Certificate{IsCA: true, KeyUsage: x509.KeyUsageCertSign})
	node := issue(2, &authority, &x509.Certificate{
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1), net.IPv4(127, 0, 0, 2), net.IPv4(127, 0, 0, 3)},
	})
	client := issue(3, &authority, &x509.Certificate{})
	key, err := x509.MarshalPKCS8PrivateKey(node.PrivateKey)
	must(err)
	roots := x509.NewCertPool()
	roots.AddCert(authority.Leaf)
	return &guards{
		flags: []string{
			fileFlag("tls-root-ca-file", pemOf("CERTIFICATE", authority.Leaf.Raw)),
			fileFlag("tls-cert", pemOf("CERTIFICATE", node.Leaf.Raw)),
			fileFlag("tls-key", pemOf("PRIVATE KEY", key)),
			fileFlag("auth-file", []byte(authFile)),
			"-tls-required=true", "-tls-client-auth-policy=require-verify", "-http-auth",
		},
		tls: &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{client}},
	}
}

// Completes a certificate and signs it. Without an issuer, it signs itself.
func issue(serial int64, issuer *tls.Certificate, it *x509.Certificate) tls.Certificate {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(err)
	it.SerialNumber, it.Subject = big.NewInt(serial), pkix.Name{CommonName: fmt.Sprint("upgrade ", serial)}
	it.NotBefore, it.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(24*time.Hour)
	it.BasicConstraintsValid = true
	if issuer == nil {
		issuer = &tls.Certificate{Leaf: it, PrivateKey: key}
	}
	der, err := x509.CreateCertificate(rand.Reader, it, issuer.Leaf, &key.PublicKey, issuer.PrivateKey)
	must(err)
	leaf, err := x509.ParseCertificate(der)
	must(err)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}
}

func pemOf(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

// Writes a file, and returns the flag that names it.
func fileFlag(name string, content []byte) string {
	path := filepath.Join(folder, name)
	must(os.WriteFile(path, content, 0o600))
	return "-" + name + "=" + path
}
