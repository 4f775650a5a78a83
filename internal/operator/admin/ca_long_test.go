// SPDX-License-Identifier: Apache-2.0

//go:build long

package admin

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/baotest"
	testfleet "funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/issuer"
)

// Each stage is cut at each of its writes, and run again. One replacement follows the other.
func TestReplacementCut(t *testing.T) {
	f, _ := open(t)
	f.Delete("sys/mounts/" + testfleet.PKI)
	again(t, openbao.Connect(t.Context()), Setup{Addresses: []string{os.Getenv("BAO_ADDR")}, Domains: []string{"example.test"}})
	way := f.Line()
	t.Setenv("BAO_ADDR", way.Address)
	t.Setenv("BAO_MAX_RETRIES", "0")
	bao := connect(t)
	at := 0
	for wasCut := true; wasCut; at++ {
		wasCut = false
		oldKeys := keysOf(bao)
		for _, stage := range []Stage{StageAnnounce, StageSwitch, StageDelete} {
			before := bao.Lock().Digest
			wasCut = cut(t, bao, way, stage, at) || wasCut
			if shown := CAs(bao); shown.Unknown() {
				t.Errorf("%s, cut after write %d: %+v", stage, at, shown.Strays[0])
			}
			if r := ReplaceCA(bao, Succession{}); r.Stage == stage {
				must.OK(t, r.Do())
				deleteUnrecordedRoots(t, f, r.Notes)
			}
			if bao.Lock().Digest != before { // OpenBao keeps only sixteen
				f.Delete(testfleet.Auth + "/join-document/" + before)
			}
			if stage != StageDelete {
				hostsFollow(t, bao)
			}
		}
		onlyGeneration(t, bao, at+2, oldKeys)
	}
	if at < 15 {
		t.Errorf("no stage has more than %d writes", at)
	}
}

// deleteUnrecordedRoots deletes the roots that the notes name: those that a cut run has created but not recorded.
func deleteUnrecordedRoots(t *testing.T, f *testfleet.Fleet, notes []string) {
	t.Helper()
	for _, note := range notes {
		if _, path, ok := strings.Cut(note, "delete it: bao delete "); ok {
			f.Delete(path)
		}
	}
}

// cut makes a stage until a write whose answer is lost, and reports whether it came that far.
func cut(t *testing.T, bao *openbao.Client, way *baotest.Line, stage Stage, at int) (broke bool) {
	t.Helper()
	r := ReplaceCA(bao.Try(), Succession{})
	if must.OK(t, r.Err()); r.Stage != stage || len(r.Steps) == 0 {
		t.Fatalf("before the cut after write %d: %s is due with %q, not %s", at, r.Stage, r.Commands(), stage)
	}
	must.OK(t, bao.Locked(r.lock.Revision, 15*time.Minute, func(c *openbao.Client) error {
		way.Break(at, true)
		err := r.run(c.Try())
		if broke = way.Mend(); broke != (err != nil) {
			t.Errorf("%s, cut after write %d: %v", stage, at, err)
		}
		return nil
	}))
	return broke
}

// hostsFollow wants a host that pins the old root to find the new one in the chain of each mount.
func hostsFollow(t *testing.T, bao *openbao.Client) {
	t.Helper()
	f := bao.Fleet()
	for _, m := range f.PKIs() {
		roots := m.Roots()
		if found := issuer.Successors(bao.Chain(m.Path, "default")[1:], roots[:1], time.Now()); len(roots) != 2 || len(found) != 1 || !found[0].New.Equal(roots[1]) {
			t.Fatalf("%s has %d roots, and hosts find %d successors", m.Path, len(roots), len(found))
		}
	}
}

// keysOf returns the keys that have an issuer.
func keysOf(bao *openbao.Client) (keys []string) {
	for _, mount := range bao.PKI {
		for _, ca := range bao.CAs(mount) {
			keys = append(keys, ca.Key)
		}
	}
	return keys
}

// onlyGeneration wants four issuers of one number, with the limits of the first, and none of the old keys.
func onlyGeneration(t *testing.T, bao *openbao.Client, n int, oldKeys []string) {
	t.Helper()
	var all []string
	for _, mount := range bao.PKI {
		for _, ca := range bao.CAs(mount) {
			all = append(all, fmt.Sprint(mount, ": ", nameOf(ca.Certificate()), ca.Certificate().PermittedDNSDomains, ca.Default))
		}
		for id := range bao.PKIKeys(mount) {
			if slices.Contains(oldKeys, id) {
				t.Errorf("generation %d: %s still has an old key", n, mount)
			}
		}
	}
	slices.Sort(all)
	want := fmt.Sprintf("[pki_int: Omen Intermediate CA %[1]d[example.test localhost] true pki_int: Omen Root CA %[1]d[example.test localhost] false "+
		"pki_keylime_clients: pki_keylime_clients root %[1]d[] true pki_root: Omen Root CA %[1]d[example.test localhost] true]", n)
	if must.OK(t, bao.Err()); fmt.Sprint(all) != want || len(CAs(bao).CAs) != 3 {
		t.Fatalf("generation %d has %q, and the fleet %+v", n, all, CAs(bao).CAs)
	}
}

// Of two operators who have seen the same plan, one makes it.
func TestReplacementByTwo(t *testing.T) {
	f, bao := open(t)
	f.Ready()
	first, second := ReplaceCA(bao.Try(), Succession{}), ReplaceCA(bao.Try(), Succession{})
	must.OK(t, first.Do())
	if err := second.Do(); !errors.As(err, new(openbao.ContendedError)) || second.Done > 0 {
		t.Errorf("the second has made %d steps: %v", second.Done, err)
	}
	hostsFollow(t, bao)
}
