// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/matrix"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/x509util"
	"funlab.casa/omen/issuer"
)

// The test interrupts each stage after its nth write and then runs the stage again. It performs one
// complete rotation for each n.
func TestCARotationResumesAfterInterruption(t *testing.T) {
	f, _ := newTestFleet(t)
	f.Delete("sys/mounts/" + fleettest.PKIPath)
	f.Delete("sys/mounts/" + fleettest.ClientsPKIPath)
	initAndCheckIdempotent(t, openbao.Connect(t.Context()), setup.InitOptions{Addresses: []string{os.Getenv("BAO_ADDR")}, Domains: []string{"example.test"}, Keylime: true})
	faultProxy := f.StartProxy()
	t.Setenv("BAO_ADDR", faultProxy.Address)
	t.Setenv("BAO_MAX_RETRIES", "0")
	bao := connect(t)
	failAt, generation := 0, 1
	for interrupted := true; interrupted; failAt++ {
		if !matrix.Includes(failAt, 3) {
			continue
		}
		interrupted = false
		oldKeys := issuerKeyIDs(bao)
		for _, stage := range []setup.Stage{setup.StageAnnounce, setup.StageSwitch, setup.StageDelete} {
			before := bao.FleetLock().Digest
			interrupted = interruptStage(t, bao, faultProxy, stage, failAt) || interrupted
			if status := setup.DescribeCAs(bao); status.HasUnknownRoot() {
				t.Errorf("%s, interrupted at write %d: %+v", stage, failAt, status.UnlistedRoots[0])
			}
			if r := setup.ReplaceCA(bao, setup.RotationOptions{}); r.Stage == stage {
				must.OK(t, r.Execute())
				deleteUnrecordedRoots(t, f, r.Notes)
			}
			if bao.FleetLock().Digest != before { // the plugin stores at most 16 documents
				f.Delete(fleettest.AuthPath + "/join-document/" + before)
			}
			if stage != setup.StageDelete {
				checkNextRootAnnounced(t, bao)
			}
		}
		generation++
		checkOnlyNewCAsRemain(t, bao, generation, oldKeys)
	}
	if failAt < 15 {
		t.Errorf("no stage has more than %d writes", failAt)
	}
}

// deleteUnrecordedRoots deletes the roots that the plan's notes mention. An interrupted run created
// these roots but did not record them.
func deleteUnrecordedRoots(t *testing.T, f *fleettest.Fleet, notes []string) {
	t.Helper()
	for _, note := range notes {
		if _, path, ok := strings.Cut(note, "may have left it, as "); ok {
			f.Delete(path)
		}
	}
}

// interruptStage runs a stage and drops the response to write number failAt. It reports whether the
// stage reached that write.
func interruptStage(t *testing.T, bao *openbao.Client, faultProxy *baotest.Proxy, stage setup.Stage, failAt int) (interrupted bool) {
	t.Helper()
	r := setup.ReplaceCA(bao.Child(), setup.RotationOptions{})
	must.OK(t, r.Err())
	if r.Stage != stage || len(r.Steps) == 0 {
		t.Fatalf("before interrupting write %d: got stage %s with %q, want %s", failAt, r.Stage, r.Commands(), stage)
	}
	must.OK(t, bao.RunLocked(r.Lock.Revision, 15*time.Minute, func(c *openbao.Client) error {
		faultProxy.FailAtWrite(failAt, true)
		err := r.RunSteps(c.Child())
		interrupted = faultProxy.Restore()
		if interrupted != (err != nil) {
			t.Errorf("%s, interrupted at write %d: %v", stage, failAt, err)
		}
		return nil
	}))
	return interrupted
}

// checkNextRootAnnounced checks that a host which pins the old root finds the new root in the chain
// of each mount.
func checkNextRootAnnounced(t *testing.T, bao *openbao.Client) {
	t.Helper()
	f := bao.Fleet()
	for _, m := range f.PKIMounts() {
		roots := m.Roots()
		if found := issuer.Successors(bao.Chain(m.Path, "default")[1:], roots[:1], time.Now()); len(roots) != 2 || len(found) != 1 || !found[0].New.Equal(roots[1]) {
			t.Fatalf("%s has %d roots, and hosts find %d successors", m.Path, len(roots), len(found))
		}
	}
}

// issuerKeyIDs returns the key IDs of the issuers in all PKI mounts.
func issuerKeyIDs(bao *openbao.Client) (keys []string) {
	for _, mount := range bao.PKIMounts {
		for _, ca := range bao.CAs(mount) {
			keys = append(keys, ca.KeyID)
		}
	}
	return keys
}

// checkOnlyNewCAsRemain checks that exactly four issuers remain, all with the number n in their names
// and with the original name constraints, and that all old keys are deleted.
func checkOnlyNewCAsRemain(t *testing.T, bao *openbao.Client, n int, oldKeys []string) {
	t.Helper()
	var all []string
	for _, mount := range bao.PKIMounts {
		for _, ca := range bao.CAs(mount) {
			all = append(all, fmt.Sprint(mount, ": ", x509util.CommonName(ca.Certificate()), ca.Certificate().PermittedDNSDomains, ca.Default))
		}
		for id := range bao.PKIKeys(mount) {
			if slices.Contains(oldKeys, id) {
				t.Errorf("generation %d: %s still has an old key", n, mount)
			}
		}
	}
	slices.Sort(all)
	want := fmt.Sprintf("[pki_int: Omen Intermediate CA %[1]d[example.test localhost] true pki_int: Omen Root CA %[1]d[example.test localhost] false "+
		"pki_keylime_clients: Omen Keylime Clients CA %[1]d[] true pki_root: Omen Root CA %[1]d[example.test localhost] true]", n)
	must.OK(t, bao.Err())
	if fmt.Sprint(all) != want || len(setup.DescribeCAs(bao).CAs) != 3 {
		t.Fatalf("generation %d has %q, and the fleet %+v", n, all, setup.DescribeCAs(bao).CAs)
	}
}

// If two operators plan the same rotation, only the first plan is executed.
func TestCARotationRejectsConcurrentOperator(t *testing.T) {
	f, bao := newTestFleet(t)
	f.StoreJoinDocument()
	first, second := setup.ReplaceCA(bao.Child(), setup.RotationOptions{}), setup.ReplaceCA(bao.Child(), setup.RotationOptions{})
	must.OK(t, first.Execute())
	if err := second.Execute(); !errors.As(err, new(openbao.LockContentionError)) || second.Done > 0 {
		t.Errorf("the second plan completed %d steps: %v", second.Done, err)
	}
	checkNextRootAnnounced(t, bao)
}
