// The part `apiserver` restarts a real kube-apiserver on three members, and lists its ConfigMaps.

package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	v3 "go.etcd.io/etcd/client/v3"
)

const apiServerPort = 26443

type apiServer struct {
	cluster     *cluster
	program     string
	credentials credentials
}

func measureAPIServer(t *trial) {
	testbed := cmp.Or(os.Getenv("TESTBED_HOME"), "/var/lib/quorate-testbed")
	dir := cmp.Or(os.Getenv("KUBE_DIR"), filepath.Join(testbed, "cache", "bin"))
	program, err := exec.LookPath(filepath.Join(dir, "kube-apiserver"))
	if err != nil {
		skip(fmt.Errorf("cannot find kube-apiserver; set KUBE_DIR: %w", err))
	}
	c := startCluster(t, 3)
	server := apiServer{c, program, newCredentials(t.dir, host(0))}
	// The first start creates Kubernetes' own objects, which a restart finds in place.
	server.start().kill()
	c.writeBatches(*objects, putConfigMap)

	var body []byte
	c.record("elections", c.electionsDuring(func() {
		c.phase("restart until ready", func() { server.start() })
		c.phase("list all ConfigMaps", func() { body = server.awaitPage("/api/v1/namespaces/default/configmaps") })
	}))
	var list struct{ Items []struct{} }
	check(json.Unmarshal(body, &list))
	checkCount("ConfigMaps", len(list.Items), *objects)
	c.recordFootprint("after the list")
}

// putConfigMap writes JSON straight to the store, which is much faster than a request to kube-apiserver.
func putConfigMap(object int) v3.Op {
	name := fmt.Sprintf("web-%08x", uint32(object)*2654435761)
	configMap := map[string]any{
		"apiVersion": "v1",
		"kind":       "ConfigMap",
		"metadata": map[string]string{
			"name":              name,
			"namespace":         "default",
			"uid":               fmt.Sprintf("00000000-0000-4000-8000-%012x", object),
			"creationTimestamp": "2025-01-01T00:00:00Z",
		},
	}
	// Base64 must not make the value larger than -size.
	if *incompressible {
		configMap["binaryData"] = map[string][]byte{"value": []byte(newValue()[:*valueBytes*3/4])}
	} else {
		configMap["data"] = map[string]string{"value": newValue()}
	}
	return v3.OpPut("/registry/configmaps/default/"+name, string(must(json.Marshal(configMap))))
}

func (s apiServer) url() string { return "https://" + address(0, apiServerPort) }

func (s apiServer) start() *process {
	requireFreeAddress(address(0, apiServerPort))
	started := s.cluster.spawn("kube-apiserver", s.program,
		"--etcd-servers", strings.Join([]string{clientURL(0), clientURL(1), clientURL(2)}, ","),
		"--bind-address", host(0),
		"--advertise-address", host(0),
		"--secure-port", strconv.Itoa(apiServerPort),
		"--endpoint-reconciler-type", "none",
		"--request-timeout", maxWait.String(),
		"--tls-cert-file", s.credentials.certificateFile,
		"--tls-private-key-file", s.credentials.keyFile,
		"--token-auth-file", s.credentials.tokenFile,
		"--authorization-mode", "RBAC",
		"--service-cluster-ip-range", "10.96.0.0/24",
		"--service-account-issuer", s.url(),
		"--service-account-key-file", s.credentials.keyFile,
		"--service-account-signing-key-file", s.credentials.keyFile,
	)
	s.awaitPage("/readyz")
	return started
}

// awaitPage tries until it succeeds, because kube-apiserver refuses lists while it fills its cache.
func (s apiServer) awaitPage(path string) (body []byte) {
	s.cluster.retry(100*time.Millisecond, func() {
		request := must(http.NewRequestWithContext(s.cluster.ctx, http.MethodGet, s.url()+path, nil))
		request.Header.Set("Authorization", "Bearer "+s.credentials.token)
		response := must(s.credentials.client.Do(request))
		defer response.Body.Close()
		if body = must(io.ReadAll(response.Body)); response.StatusCode != http.StatusOK {
			panic(fmt.Errorf("cannot get %s: %s\n%s", path, response.Status, body))
		}
	})
	return body
}
