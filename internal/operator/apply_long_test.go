// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// hostsByName maps each DNS name to the enrolled hosts whose PKI roles allow it.
func hostsByName(t *testing.T, f *fleettest.Fleet) map[string][]string {
	t.Helper()
	owners := map[string][]string{}
	for _, role := range f.List(fleettest.PKIPath + "/roles") {
		host, _, _ := strings.Cut(role, ".")
		if f.Read(fleettest.AuthPath+"/host/"+host) == nil {
			continue
		}
		names, _ := f.Read(fleettest.PKIPath + "/roles/" + role)["allowed_domains"].([]any)
		for _, name := range names {
			owners[fmt.Sprint(name)] = append(owners[fmt.Sprint(name)], host)
		}
	}
	return owners
}

// The test interrupts a rollout at each write, both before and after OpenBao receives it. No name
// may ever belong to two hosts, and the next rollout must complete the changes.
func TestInterruptedApplyNeverSharesNames(t *testing.T) {
	f := testServer.NewFleet(t)
	f.StoreJoinDocument()
	address := os.Getenv("BAO_ADDR")
	first := threeHostsTOML(`"x.test"`, `"y.test"`, `"z.test"`)
	second := threeHostsTOML(`"y.test"`, `"z.test","new.test"`, `"x.test"`)
	bao, faultProxy := connectViaProxy(t, f)
	deadline := time.Now().Add(5 * time.Minute)
	for _, delivered := range []bool{false, true} {
		for failAt := 0; ; failAt++ {
			applyWhenUnlocked(t, newTestRollout(t, bao, address, first))
			faultProxy.FailAtWrite(failAt, delivered)
			r := newTestRollout(t, bao, address, second)
			err := r.apply(t.Context())
			interrupted := faultProxy.Restore()
			for name, hosts := range hostsByName(t, f) {
				if len(hosts) != 1 {
					t.Errorf("interrupted at write %d: %s belongs to %v", failAt, name, hosts)
				}
			}
			if !interrupted && isLockError(err) && time.Now().Before(deadline) {
				failAt--
				continue
			}
			if !interrupted {
				must.OK(t, err)
				break
			}
			if err == nil {
				t.Errorf("interrupted at write %d: no error", failAt)
			}
			applyWhenUnlocked(t, r)
			if n := r.remainingChanges(t); n > 0 {
				t.Errorf("interrupted at write %d: %d changes remain", failAt, n)
			}
		}
	}
}

// isLockError reports whether a rollout failed to acquire the fleet lock or lost it. The test uses
// a lock TTL of one second, so the lock can easily expire on a busy machine.
func isLockError(err error) bool {
	if hosts, failed := errors.AsType[*rollout.Error](err); failed {
		err = errors.Join(err, errors.Join(hosts.Errors...))
	}
	return strings.Contains(fmt.Sprint(err), fleettest.AuthPath+"/fleet") || strings.Contains(fmt.Sprint(err), "lost the fleet lock")
}

// applyWhenUnlocked retries a rollout until the lock of the previous, interrupted rollout has
// expired.
func applyWhenUnlocked(t *testing.T, r *testRollout) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	must.OK(t, wait.Poll(ctx, func(ctx context.Context) error {
		err := r.apply(ctx)
		if err != nil && !isLockError(err) {
			t.Fatal(err)
		}
		return err
	}))
}
