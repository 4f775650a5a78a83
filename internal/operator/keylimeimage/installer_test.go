// SPDX-License-Identifier: Apache-2.0

package keylimeimage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
)

// fakeSite records each call, and fails the call that failing names. The tests in test/quickstart use real hosts.
type fakeSite struct {
	found   remote.KeylimeHost
	failing string
	calls   []string
	isSaved bool
}

func (f *fakeSite) call(name string) error {
	f.calls = append(f.calls, name)
	if name == f.failing {
		return errors.New("failed")
	}
	return nil
}

func (f *fakeSite) InspectKeylimeHost(context.Context, *fleet.Host, string) (remote.KeylimeHost, error) {
	f.found.System, f.found.Machine = "debian", "x86_64"
	return f.found, nil
}

func (f *fakeSite) InstallKeylimeAgent(_ context.Context, _ *fleet.Host, _ string, isUnused bool) error {
	return f.call(fmt.Sprint("install:", isUnused))
}

func (f *fakeSite) RecordKeylimeTag(context.Context, *fleet.Host, string) error {
	return f.call("record")
}

func (f *fakeSite) Agent(context.Context, *fleet.Host) (planner.KeylimeAgent, error) {
	return planner.KeylimeAgent{UUID: "a", Policies: []planner.RuntimePolicy{{Name: "current"}}}, f.call("look-up")
}

func (f *fakeSite) Allow(_ context.Context, policy planner.RuntimePolicy, _ string, _ func()) error {
	return f.call("allow:" + policy.Name)
}

func (f *fakeSite) SaveImage(context.Context, string, string) error {
	f.isSaved = true
	return nil
}

func (f *fakeSite) AwaitAttestation(context.Context, string) error { return f.call("await") }

func TestImageIsAllowedBeforeItRunsAndRecordedAfterAttestation(t *testing.T) {
	running := remote.KeylimeHost{IsOwn: true, HasImage: true, Tag: "v1", HasData: true, IsActive: true}
	for _, tc := range []struct {
		name       string
		site       fakeSite
		skipPolicy bool
		want       string
	}{
		{name: "running", site: fakeSite{found: running}, want: "look-up allow:current install:false await record"},
		{name: "no verifier", site: fakeSite{found: running, failing: "look-up"}, want: "look-up"},
		{name: "unchangeable policy", site: fakeSite{found: running, failing: "allow:current"}, want: "look-up allow:current"},
		{name: "skipped policy", site: fakeSite{found: running}, skipPolicy: true, want: "look-up install:false await record"},
		{name: "not attested", site: fakeSite{found: running, failing: "await"}, want: "look-up allow:current install:false await"},
		{name: "enabled", site: fakeSite{found: remote.KeylimeHost{IsOwn: true, HasImage: true, IsEnabled: true}}, want: "look-up allow:current install:false record"},
		{name: "active", site: fakeSite{found: remote.KeylimeHost{IsOwn: true, HasImage: true, IsActive: true}}, want: "look-up allow:current install:false await record"},
		{name: "new", want: "allow:planned install:true record"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			installer := &Installer{Hosts: &tc.site, Verifier: &tc.site, Checksums: &tc.site, Output: io.Discard, Tag: "v2", MayUpdate: true, SkipPolicy: tc.skipPolicy}
			changes, _, err := installer.Plan(t.Context(), []*fleet.Host{{Name: "node1", Policy: "planned"}})
			if err == nil {
				err = installer.Install(t.Context(), changes, Image{})
			}
			if got := strings.Join(tc.site.calls, " "); got != tc.want || (err != nil) != (tc.site.failing != "") {
				t.Errorf("got %q and %v, want %q", got, err, tc.want)
			}
		})
	}
}

func TestImageIsAllowedForHostThatAttestsPrograms(t *testing.T) {
	current := remote.KeylimeHost{IsOwn: true, HasImage: true, Tag: "v2", HasData: true, IsActive: true}
	for name, tc := range map[string]struct {
		site                    fakeSite
		lacksSetting, lacksFlag bool
		want                    string
	}{
		"reinstalled host":    {want: "look-up allow:current install:true record"},
		"new site":            {site: fakeSite{failing: "look-up"}, want: "look-up install:true record"},
		"has the image":       {site: fakeSite{found: current}, want: "look-up allow:current"},
		"without --tag":       {site: fakeSite{found: current}, lacksFlag: true},
		"without the setting": {site: fakeSite{found: current}, lacksSetting: true},
		"setting comes later": {lacksSetting: true, want: "install:true record"},
	} {
		installer := &Installer{Hosts: &tc.site, Verifier: &tc.site, Checksums: &tc.site, Output: io.Discard, Tag: "v2", MayUpdate: !tc.lacksFlag}
		changes, _, err := installer.Plan(t.Context(), []*fleet.Host{{Name: "node1", AttestPrograms: !tc.lacksSetting}})
		if len(changes) > 0 {
			err = installer.Install(t.Context(), changes, Image{})
		}
		if got := strings.Join(tc.site.calls, " "); got != tc.want || err != nil || tc.site.isSaved != (tc.want != "") {
			t.Errorf("%s: got %q and %v, want %q. Saved: %t", name, got, err, tc.want, tc.site.isSaved)
		}
	}
}

func TestUpdateStopsAtFirstUnattestedHost(t *testing.T) {
	site := &fakeSite{found: remote.KeylimeHost{IsOwn: true, HasImage: true, IsActive: true}, failing: "await"}
	installer := &Installer{Hosts: site, Verifier: site, Checksums: site, Output: io.Discard, Tag: "v2", MayUpdate: true}
	changes, _, err := installer.Plan(t.Context(), []*fleet.Host{{Name: "node1"}, {Name: "node2"}})
	if err != nil {
		t.Fatal(err)
	}
	err = installer.Install(t.Context(), changes, Image{})
	if calls := strings.Join(site.calls, " "); err == nil || strings.Count(calls, "install") != 1 {
		t.Errorf("got %q and %v, want one installation and an error", calls, err)
	}
}
