// Package clients tests Go's clientv3 on the cluster that etcdctl's variables name.
package clients

import (
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var urls = strings.Split(os.Getenv("ETCDCTL_ENDPOINTS"), ",")

// check panics instead of failing the test, so that any goroutine can call it.
func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func errorOf[T any](_ T, err error) error {
	return err
}

func connectAs(t *testing.T, user string, endpoints ...string) *clientv3.Client {
	config := clientv3.Config{Endpoints: endpoints, DialTimeout: 20 * time.Second}
	config.Username, config.Password, _ = strings.Cut(user, ":")
	if ca := os.Getenv("ETCDCTL_CACERT"); ca != "" {
		config.TLS = must(transport.TLSInfo{
			TrustedCAFile: ca,
			CertFile:      os.Getenv("ETCDCTL_CERT"),
			KeyFile:       os.Getenv("ETCDCTL_KEY"),
		}.ClientConfig())
	}
	client := must(clientv3.New(config))
	t.Cleanup(func() { client.Close() })
	return client
}

// connect returns a client that sends its calls to all members in turn.
func connect(t *testing.T) *clientv3.Client {
	return connectAs(t, os.Getenv("ETCDCTL_USER"), urls...)
}

func newSession(t *testing.T) *concurrency.Session {
	return must(concurrency.NewSession(connect(t)))
}

func inParallel(t *testing.T, count int, work func(*concurrency.Session)) {
	var group sync.WaitGroup
	for range count {
		group.Go(func() { work(newSession(t)) })
	}
	group.Wait()
}

// requireBlockedUntil checks that wait returns after release, and not before.
func requireBlockedUntil(t *testing.T, wait, release func() error) {
	t.Helper()
	done := make(chan error, 1)
	go func() { done <- wait() }()
	select {
	case err := <-done:
		t.Fatalf("the call did not wait, and returned %v", err)
	case <-time.After(300 * time.Millisecond):
	}
	check(release())
	check(<-done)
}

// values joins the values of a response with spaces.
func values(response *clientv3.GetResponse, err error) string {
	var all []string
	for _, kv := range must(response, err).Kvs {
		all = append(all, string(kv.Value))
	}
	return strings.Join(all, " ")
}
