// Makes the certificate, the key and the administrator's token that kube-apiserver needs.

package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"
)

type credentials struct {
	certificateFile, keyFile, tokenFile string
	token                               string
	// client trusts only that certificate.
	client *http.Client
}

func newCredentials(dir, host string) credentials {
	write := func(name string, content []byte) string {
		path := filepath.Join(dir, name)
		check(os.WriteFile(path, content, 0o600))
		return path
	}
	encode := func(kind string, der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}) }

	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template := &x509.Certificate{
		NotBefore:   time.Now().Add(-time.Hour),
		NotAfter:    time.Now().Add(24 * time.Hour),
		IPAddresses: []net.IP{net.ParseIP(host)},
	}
	certificate := encode("CERTIFICATE", must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(certificate)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableCompression: true}
	token := rand.Text()
	return credentials{
		certificateFile: write("server.pem", certificate),
		keyFile:         write("server.key", encode("EC PRIVATE KEY", must(x509.MarshalECPrivateKey(key)))),
		tokenFile:       write("tokens.csv", []byte(token+",bench,bench,system:masters\n")),
		token:           token,
		client:          &http.Client{Transport: transport},
	}
}
