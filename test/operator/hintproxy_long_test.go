// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/proxy"
)

// toOpenBao passes requests on to the server at BAO_ADDR.
func toOpenBao(t *testing.T) http.Handler {
	t.Helper()
	caPEM := must.Get(os.ReadFile(os.Getenv("BAO_CACERT")))(t)
	return must.Get(proxy.Forward(os.Getenv("BAO_ADDR"), caPEM))(t)
}

// typesThrough types a line for which OpenBao is behind a proxy with a CA of its own.
func typesThrough(t *testing.T, handler http.Handler, line string) *answer {
	t.Helper()
	front := proxy.ServeTLS(t, handler)
	defer front.Close()
	return atShell(t, fmt.Sprintf("export BAO_ADDR=%s BAO_CACERT=%s; %s", front.URL, front.CAFile, line))
}

// atWorkstation types a line on a machine with a network of its own. It reaches a load balancer
// in front of OpenBao, and none of the nodes.
func atWorkstation(t *testing.T, line string) (said *answer) {
	t.Helper()
	ok := t.Run("workstation", func(t *testing.T) {
		runtime.LockOSThread() // only this thread changes its network, and it ends with the subtest
		must.OK(t, unix.Unshare(unix.CLONE_NEWNET))
		atShell(t, "ip link set lo up").ends(0)
		said = typesThrough(t, toOpenBao(t), line)
	})
	if !ok {
		t.FailNow()
	}
	said.t = t
	return said
}

// Another tool resets the chain of the CA as soon as omen has announced the new one there.
func TestHintForUndoneStage(t *testing.T) {
	f := initialized(t, "")
	f.Enrol("web", "nginx", "web.example.test").LogIn()
	bao := toOpenBao(t)
	resets := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		bao.ServeHTTP(w, r)
		if r.Method == http.MethodPatch && strings.Contains(r.URL.Path, "/issuer/") {
			reset := httptest.NewRequest(r.Method, r.URL.Path, strings.NewReader(`{"manual_chain": []}`))
			reset.Header = r.Header
			bao.ServeHTTP(httptest.NewRecorder(), reset)
		}
	})
	undone := typesThrough(t, resets, "omen ca replace -y")
	undone.ends(10, `^Run omen ca replace again to continue\.\n`)
	again := undone.follow("omen ca replace")
	again.ends(10, "announce the new CA to the hosts", "Waiting for")
	again.lacks("create the root")
}
