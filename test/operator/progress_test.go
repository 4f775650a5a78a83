// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"bytes"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/proxy"
)

// The proxy holds back the PKI role of one of two hosts, until the terminal shows the other host as read.
func TestLongReadShowsProgressOnTerminal(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.StoreJoinDocument()
	var hosts string
	for _, name := range []string{"fast", "slow"} {
		hosts += fmt.Sprintf("[host.%s]\ntpm = %q\nnginx = '%[1]s.example.test'\n", name, f.Enrol(name, "nginx", name+".example.test").ID)
	}
	file := writeFleetFile(t, hosts)
	for _, command := range []string{"status", "plan"} {
		const want = "Reading PKI roles: 1 of 2 hosts"
		shown := make(chan struct{})
		forward := openBaoProxy(t)
		front := proxy.ServeTLS(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "/roles/slow.nginx") {
				select {
				case <-shown:
				case <-r.Context().Done():
				}
			}
			forward.ServeHTTP(w, r)
		}))
		screen, terminal := openTerminal(t)
		var stdout, onScreen bytes.Buffer
		omen := newCommand(t, omenBinary, command, "--file", file, "--output", "json")
		omen.Env = append(omen.Env, "BAO_ADDR="+front.URL, "BAO_CACERT="+front.CAFile)
		omen.Stdout = &stdout
		omen.Stderr = terminal
		started := time.Now()
		must.OK(t, omen.Start())
		must.OK(t, terminal.Close())

		release := sync.OnceFunc(func() { close(shown) })
		chunk := make([]byte, 256)
		for { // the read fails when omen has exited, at the latest after its timeout for a request
			n, err := screen.Read(chunk)
			if onScreen.Len() == 0 && time.Since(started) < 2*time.Second {
				t.Errorf("omen %s printed %q within two seconds", command, chunk[:n])
			}
			onScreen.Write(chunk[:n])
			if strings.Contains(onScreen.String(), want) {
				release()
			}
			if err != nil {
				break
			}
		}
		_ = omen.Wait() // the exit code depends on the hosts, which have not reported
		front.Close()
		if text := onScreen.String(); !strings.Contains(text, want) || !strings.HasSuffix(text, " \r") {
			t.Errorf("omen %s must show its progress, and then erase it: %q", command, text)
		}
		if !strings.HasPrefix(stdout.String(), "{") {
			t.Errorf("omen %s has printed %q", command, &stdout)
		}
	}
}
