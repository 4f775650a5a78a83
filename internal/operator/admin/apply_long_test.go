// SPDX-License-Identifier: Apache-2.0

//go:build long

package admin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	testfleet "funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// owners are the hosts that can have each name signed.
func owners(t *testing.T, f *testfleet.Fleet) map[string][]string {
	t.Helper()
	all := map[string][]string{}
	for _, role := range f.List(testfleet.PKI + "/roles") {
		host, _, _ := strings.Cut(role, ".")
		if f.Read(testfleet.Auth+"/host/"+host) == nil {
			continue
		}
		names, _ := f.Read(testfleet.PKI + "/roles/" + role)["allowed_domains"].([]any)
		for _, name := range names {
			all[fmt.Sprint(name)] = append(all[fmt.Sprint(name)], host)
		}
	}
	return all
}

// Broken off at each of its writes, before OpenBao has it or after, a run leaves no name with
// two hosts, and the next one finishes it.
func TestBrokenOff(t *testing.T) {
	f := server.New(t)
	f.Ready()
	address := os.Getenv("BAO_ADDR")
	first, second := three(`"x.test"`, `"y.test"`, `"z.test"`), three(`"y.test"`, `"z.test","new.test"`, `"x.test"`)
	bao, way := line(t, f)
	deadline := time.Now().Add(5 * time.Minute)
	for _, made := range []bool{false, true} {
		for at := 0; ; at++ {
			awaitTurn(t, newRun(t, bao, address, first))
			way.Break(at, made)
			r := newRun(t, bao, address, second)
			err := r.do(t.Context())
			broke := way.Mend()
			for name, hosts := range owners(t, f) {
				if len(hosts) != 1 {
					t.Errorf("broken off at write %d: %s is of %v", at, name, hosts)
				}
			}
			if !broke && aboutLock(err) && time.Now().Before(deadline) {
				at--
				continue
			}
			if !broke {
				must.OK(t, err)
				break
			}
			if err == nil {
				t.Errorf("broken off at write %d: no error", at)
			}
			awaitTurn(t, r)
			if n := r.left(t); n > 0 {
				t.Errorf("broken off at write %d: %d changes are left", at, n)
			}
		}
	}
}

// aboutLock reports whether a run did not get the lock, or lost it: a second is short on a busy machine.
func aboutLock(err error) bool {
	if hosts, failed := errors.AsType[*Unfinished](err); failed {
		err = errors.Join(err, errors.Join(hosts.Errors...))
	}
	return strings.Contains(fmt.Sprint(err), testfleet.Auth+"/fleet") || strings.Contains(fmt.Sprint(err), "lost the lock")
}

// awaitTurn applies a file as soon as the run before is given up.
func awaitTurn(t *testing.T, r *run) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		err := r.do(ctx)
		if err == nil {
			return
		}
		if !aboutLock(err) {
			t.Fatal(err)
		}
		select {
		case <-ctx.Done():
			t.Fatal(err)
		case <-tick.C:
		}
	}
}
