// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
)

// newPackageList returns a request whose list differs for each version.
func newPackageList(version int) (data map[string]any, digest string) {
	text := packagelist.List{Installed: []packagelist.Package{{Name: "curl", Architecture: "amd64", Version: fmt.Sprint(version)}}}.String()
	return map[string]any{"list": text}, packagelist.Digest(text)
}

func (f *fleetFixture) attestPrograms(name string) {
	f.write("host/"+name+"/keylime", map[string]any{"programs": true, "address": name + ".example.test"})
}

func (f *fleetFixture) readPackages(t *testing.T, name string) keylimestate.PackageStatus {
	t.Helper()
	return convertViaJSON[keylimestate.PackageStatus](t, f.mustRequest(logical.ReadOperation, "host/"+name+"/packages", map[string]any{"text": true}).Data)
}

// setUpAnsweredList gives the host h2 the setting, a list and an answer. The caller is then the controller.
func setUpAnsweredList(t *testing.T, f *fleetFixture) (now *time.Time) {
	t.Helper()
	now = setUpControllerFleet(t, f)
	f.attestPrograms("h2")
	list, digest := newPackageList(0)
	f.setCaller(fakeTPMID(2))
	f.write("host/h2/packages", list)
	f.setCaller(fakeTPMID(1))
	f.answerList(t, digest)
	return now
}

func (f *fleetFixture) answerList(t *testing.T, digest string) {
	t.Helper()
	f.reportKeylime(t, keylimestate.Report{Hosts: []keylimestate.Update{{
		Host: "h2", Status: keylimestate.Status{State: keylimestate.Attested}, Programs: &keylimestate.Programs{Stage: keylimestate.StageChecked, List: digest},
	}}})
}

func TestPackageListReachesControllerAndAnswerReachesHost(t *testing.T) {
	forEachStorage(t, func(t *testing.T, f *fleetFixture) {
		setUpAnsweredList(t, f)
		f.reportKeylime(t, keylimestate.Report{Hosts: []keylimestate.Update{newKeylimeUpdate(2, true, keylimestate.Attested)}})
		list, digest := newPackageList(0)
		if h := f.readKeylime(t).Hosts[0]; h.ListDigest != digest || !h.Programs.IsAssigned() || !h.WantsPrograms() {
			t.Errorf("the page has %+v", h)
		}
		if got := f.readPackages(t, "h2"); !got.Enabled || got.List != list["list"] || got.Digest != digest || got.Answer.List != digest {
			t.Errorf("got %+v", got)
		}
		if got := f.read("host/h2/packages"); got["list"] != nil || got["digest"] != digest {
			t.Errorf("a read without text returns %v", got)
		}
	})
}

func TestPackageListIsNotStored(t *testing.T) {
	changed, _ := newPackageList(1)
	unchanged, _ := newPackageList(0)
	for name, c := range map[string]struct {
		host, action string
		caller       int
		data         map[string]any
		want         string // in the error or the response
	}{
		"unchanged":           {host: "h2", caller: 2, data: unchanged, want: "enabled:true"},
		"without the setting": {host: "h3", caller: 3, data: changed, want: "enabled:false"},
		"quarantined":         {host: "h2", caller: 2, action: "quarantine", data: changed, want: "quarantined:true"},
		"disabled":            {host: "h2", caller: 2, action: "disable", data: changed, want: "host is disabled"},
		"from another host":   {host: "h2", caller: 3, data: changed, want: "belongs to another host"},
		"of an unknown host":  {host: "nobody", caller: 2, data: changed, want: "does not exist"},
		"invalid":             {host: "h2", caller: 2, data: map[string]any{"list": "curl amd64 1\n"}, want: "does not start with"},
		"too long":            {host: "h2", caller: 2, data: map[string]any{"list": strings.Repeat("\n", packagelist.MaxLines+1)}, want: "more than 5000 lines"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTxFleetFixture(t)
			setUpAnsweredList(t, f)
			if c.action != "" {
				f.write("host/h2/"+c.action, nil)
			}
			before := f.snapshot()
			f.setCaller(fakeTPMID(c.caller))
			resp, err := f.request(logical.UpdateOperation, "host/"+c.host+"/packages", c.data)
			if got := fmt.Sprint(resp, err); !strings.Contains(got, c.want) {
				t.Errorf("got %s, want %q", got, c.want)
			}
			f.wantStorageUnchanged(before)
		})
	}
}

func TestHostCannotChangeItsListWithoutLimit(t *testing.T) {
	f := newTxFleetFixture(t)
	now := setUpAnsweredList(t, f)
	f.attestPrograms("h3")
	version := 0
	countWrites := func(host int) (accepted int) {
		f.setCaller(fakeTPMID(host))
		for ; accepted <= 2*listBurst; accepted++ {
			version++
			list, _ := newPackageList(version)
			_, err := f.request(logical.UpdateOperation, fmt.Sprintf("host/h%d/packages", host), list)
			if coded, ok := errors.AsType[logical.HTTPCodedError](err); ok && coded.Code() == http.StatusTooManyRequests {
				break
			}
		}
		return accepted
	}
	got := []int{countWrites(2), countWrites(3)}
	for _, step := range []time.Duration{listInterval, 24 * time.Hour, -24 * time.Hour} {
		*now = now.Add(step)
		got = append(got, countWrites(2))
	}
	if want := []int{listBurst - 1, listBurst, 1, listBurst, listBurst}; !slices.Equal(got, want) {
		t.Errorf("accepted %v, want %v", got, want)
	}
}

func TestPackageListFollowsChangesOfItsHost(t *testing.T) {
	write := func(path string, data map[string]any) func(*fleetFixture) {
		return func(f *fleetFixture) { f.write("host/h2"+path, data) }
	}
	remove := func(path string) func(*fleetFixture) {
		return func(f *fleetFixture) { f.mustRequest(logical.DeleteOperation, "host/h2"+path, nil) }
	}
	for name, c := range map[string]struct {
		change             func(*fleetFixture)
		hasList, hasAnswer bool
	}{
		"host deleted":     {change: remove("")},
		"settings deleted": {change: remove("/keylime")},
		"setting removed":  {change: write("/keylime", map[string]any{"address": "h2.example.test"})},
		"TPM replaced":     {change: write("/replace", map[string]any{"tpm_ids": fakeTPMID(20)})},
		"other additions":  {write("/keylime", map[string]any{"programs": true, "policy": "web", "address": "h2.example.test"}), true, true},
		"reserved ID":      {write("", map[string]any{"tpm_ids": fakeTPMID(2) + "," + fakeTPMID(20)}), true, true},
		"renamed":          {write("/rename", map[string]any{"to": "db"}), true, true},
		"already enabled":  {write("/enable", nil), true, true},
		"end of a quarantine": {hasAnswer: true, change: func(f *fleetFixture) {
			f.write("host/h2/quarantine", nil)
			f.write("host/h2/enable", nil)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTxFleetFixture(t)
			setUpAnsweredList(t, f)
			c.change(f)
			var h keylimestate.Host
			if hosts := f.readKeylime(t).Hosts; len(hosts) > 0 {
				h = hosts[0]
			}
			var wantKeys []string
			if c.hasList {
				wantKeys = []string{keylimePackagesPrefix + h.Name}
			}
			keys := slices.DeleteFunc(f.storedKeys(), func(key string) bool { return !strings.HasPrefix(key, keylimePackagesPrefix) })
			if !slices.Equal(keys, wantKeys) || (h.ListDigest != "") != c.hasList || (h.Programs != nil) != c.hasAnswer {
				t.Errorf("lists %v, record %+v", keys, h)
			}
		})
	}
}

func TestLateAnswerDoesNotOutliveSetting(t *testing.T) {
	f := newTxFleetFixture(t)
	setUpAnsweredList(t, f)
	f.write("host/h2/keylime", map[string]any{"address": "h2.example.test"})
	f.answerList(t, "")
	f.attestPrograms("h2")
	if got := f.readPackages(t, "h2"); got.Answer != nil {
		t.Errorf("got %+v", got.Answer)
	}
}

func TestSettingIsRefusedWhereItCannotWork(t *testing.T) {
	f := newTxFleetFixture(t)
	setUpControllerFleet(t, f)
	for want, data := range map[string]map[string]any{
		"needs address":       {"programs": true},
		"a host's own policy": {"programs": true, "address": "h2.example.test", "policy": keylimestate.HostPolicyPrefix + strings.Repeat("a", 64)},
	} {
		if got := f.wantUserError(logical.UpdateOperation, "host/h2/keylime", data); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// A host learns its setting and the stored list from its login, also while it is restricted.
func TestLoginNamesStoredPackageList(t *testing.T) {
	f := newRequirementFixture(t, 1)
	wantMetadata := func(want string) {
		t.Helper()
		before := f.snapshot()
		_, body := f.prepareLogin(f.tpms[0], loginAs(methodAllowList))
		if got := f.write(loginPath, body).Auth.Metadata[keylimestate.ProgramsMetadata]; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		f.wantStorageUnchanged(before)
	}
	wantMetadata("")
	f.attestPrograms("web0")
	wantMetadata(keylimestate.NoList)
	f.setState(keylimestate.Unreachable, 0)
	f.pollFor(15)
	f.wantRestricted(0, true)
	list, digest := newPackageList(1)
	f.setCaller(tpmIDOf(t, f.tpms[0]))
	f.write("host/web0/packages", list)
	wantMetadata(digest)
	f.write("host/web0/keylime", map[string]any{"policy": "base"})
	wantMetadata("")
}
