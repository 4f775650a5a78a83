// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator

import (
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/testutil/must"
)

// runOnWorkstation runs a shell command in a new network namespace. The command can reach a load
// balancer in front of OpenBao, but not the nodes themselves.
func runOnWorkstation(t *testing.T, command string) (got *result) {
	t.Helper()
	ok := t.Run("workstation", func(t *testing.T) {
		// Unshare affects only this thread, and the locked thread exits with the subtest.
		runtime.LockOSThread()
		must.OK(t, unix.Unshare(unix.CLONE_NEWNET))
		runShell(t, "ip link set lo up").expect(0)
		got = runThroughProxy(t, openBaoProxy(t), command)
	})
	if !ok {
		t.FailNow()
	}
	got.t = t
	return got
}

// TestRotationRepeatsRevertedStage simulates another tool that resets the issuer's chain as soon as
// omen has added the next CA to it.
func TestRotationRepeatsRevertedStage(t *testing.T) {
	f := newInitializedFleet(t, "")
	f.Enrol("web", "nginx", "web.example.test").Login()
	bao := openBaoProxy(t)
	resettingProxy := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		bao.ServeHTTP(w, r)
		if r.Method == http.MethodPatch && strings.Contains(r.URL.Path, "/issuer/") {
			reset := httptest.NewRequest(r.Method, r.URL.Path, strings.NewReader(`{"manual_chain": []}`))
			reset.Header = r.Header
			bao.ServeHTTP(httptest.NewRecorder(), reset)
		}
	})
	revertedRun := runThroughProxy(t, resettingProxy, "omen ca replace -y")
	revertedRun.expect(10, `^Run the same command again to continue\.\n`)
	retry := runOmenLine(t, "ca replace -y")
	retry.expect(10, "announce the new CA to hosts", "Waiting for")
	retry.expectAbsent("create the root")
}
