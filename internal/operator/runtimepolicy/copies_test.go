// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"encoding/json/v2"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/lists"
)

var hostPolicy = keylimestate.HostPolicyPrefix + strings.Repeat("a", 64)

// A changingVerifier has an attested and a failing agent, and other policies from a later time on.
type changingVerifier struct {
	faultyVerifier
	later     faultyVerifier
	changesAt time.Time
	assigned  map[string]string
}

func (v changingVerifier) Policy(ctx context.Context, name string) ([]byte, error) {
	if time.Now().Before(v.changesAt) {
		return v.faultyVerifier.Policy(ctx, name)
	}
	return v.later.Policy(ctx, name)
}

func (v changingVerifier) Policies(context.Context) ([]string, error) {
	return slices.Collect(maps.Keys(v.fakeVerifier)), nil
}

func (v changingVerifier) AssignedPolicies(context.Context) (map[string]string, error) {
	return v.assigned, nil
}

func (changingVerifier) Verdict(_ context.Context, uuid string) (keylimeapi.Verdict, error) {
	return map[string]keylimeapi.Verdict{"attested": keylimeapi.VerdictAttested, "failing": keylimeapi.VerdictFailed, "off": keylimeapi.VerdictGivenUp}[uuid], nil
}

func TestAddWaitsOnlyForCopiesOfAttestedAndFailingHosts(t *testing.T) {
	encode := func(p allowlist.Policy) string { return string(must.Get(p.Encode())(t)) }
	copyOf := func(additions, agent string, paths ...string) faultyVerifier {
		policy := allowlist.HostPolicy(allowlist.Policy{Files: listOf(paths...)}, listOf("/usr/bin/ls"), allowlist.Origin{Additions: additions, Agent: agent})
		return faultyVerifier{fakeVerifier: fakeVerifier{hostPolicy: encode(policy)}}
	}
	const marker, change = "deb:tool:all:1", time.Minute
	outdated := func() faultyVerifier { return copyOf("base", "attested", "/a") }
	for name, tc := range map[string]struct {
		first, later faultyVerifier
		want         time.Duration
		wantError    bool
		wantWarnings int
	}{
		"updated":                    {first: outdated(), later: copyOf("base", "attested", "/a", marker), want: change},
		"changed again":              {first: outdated(), later: copyOf("base", "attested", "/a", marker, "/b"), want: change},
		"deleted":                    {first: outdated(), want: change},
		"unreadable":                 {first: outdated(), later: faultyVerifier{failures: map[string]error{hostPolicy: errors.New("down")}}, want: change, wantError: true},
		"never updated":              {first: outdated(), later: outdated(), want: copyTimeout + copyPollInterval, wantError: true},
		"current":                    {first: copyOf("base", "attested", "/a", marker)},
		"other additions":            {first: copyOf("omen-local", "attested")},
		"failing":                    {first: copyOf("base", "failing"), later: copyOf("base", "failing", "/a", marker), want: change},
		"failing, and never updated": {first: copyOf("base", "failing"), later: copyOf("base", "failing"), want: failingTimeout + copyPollInterval, wantWarnings: 1},
		"host is off":                {first: copyOf("base", "off")},
	} {
		tc.first.fakeVerifier["base"] = encode(allowlist.Policy{Files: listOf("/a", marker)})
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			warnings, err := awaitCopies(t.Context(), changingVerifier{tc.first, tc.later, start.Add(change), nil}, dependents{name: "base"}, func(context.Context) {})
			if got := time.Since(start); got != tc.want || (err != nil) != tc.wantError || len(warnings) != tc.wantWarnings {
				t.Errorf("%s: returned %v after %s, want %s", name, err, got, tc.want)
			}
		})
	}
}

func TestControllerIsWokenOnlyForAdditions(t *testing.T) {
	for _, tc := range []struct {
		policies []string
		want     bool
	}{{[]string{"base"}, false}, {[]string{"omen-local"}, true}, {[]string{"base", hostPolicy}, true}} {
		verifier := changingVerifier{fakeVerifier: fakeVerifier{}, changesAt: time.Now().Add(time.Hour)}
		for _, name := range tc.policies {
			verifier.fakeVerifier[name] = oldPolicy
		}
		isWoken := false
		must.Get(awaitCopies(t.Context(), verifier, dependents{name: tc.policies[0]}, func(context.Context) { isWoken = true }))(t)
		if isWoken != tc.want {
			t.Errorf("%q: woken: %t", tc.policies, isWoken)
		}
	}
}

func TestAddCreatesOnlyLocalPolicy(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	add := func(verifier faultyVerifier, name string) (Result, error) {
		return (&change{tenant: verifier, name: name, wanted: Rules{files: listOf("/a", "deb:tool:all:1")}}).add(t.Context())
	}
	verifier := faultyVerifier{fakeVerifier{}, map[string]error{"omen-local": errors.New("down")}}
	if _, err := add(verifier, "base"); !errors.Is(err, keylimetenant.ErrNoPolicy) {
		t.Errorf("a missing policy: %v", err)
	}
	if _, err := add(verifier, "omen-local"); err == nil || len(verifier.fakeVerifier) > 0 {
		t.Errorf("an unreadable policy: got %v, and the verifier has %v", err, verifier.fakeVerifier)
	}
	verifier.failures = nil
	result := must.Get(add(verifier, "omen-local"))(t)
	stored := must.Get(readEnforced(t.Context(), verifier, "omen-local"))(t)
	if result.Added != 1 || result.Total != 1 || len(stored.Files) != 2 {
		t.Errorf("got %+v, and the verifier has %v", result, stored.Files)
	}
}

func TestHostsOwnPolicyIsNeverWritten(t *testing.T) {
	in := Inputs{Excludes: []string{"/opt/"}}
	_, createErr := Create(t.Context(), keylimestate.HostPolicyPrefix+strings.Repeat("b", 64), in)
	_, replaceErr := Replace(t.Context(), hostPolicy, in, nil)
	_, addErr := Allow(t.Context(), hostPolicy, Rules{})
	for _, err := range []error{createErr, replaceErr, addErr} {
		if err == nil || !strings.Contains(err.Error(), "Omen builds the policies") {
			t.Errorf("got %v", err)
		}
	}
	verifier := faultyVerifier{fakeVerifier: fakeVerifier{}}
	dir := writeExport(t, map[string]string{hostPolicy + ".json": oldPolicy})
	results := must.Get(importer{tenant: verifier, dir: dir}.importAll(t.Context(), []string{hostPolicy}))(t)
	if results[0].Outcome != Skipped || len(verifier.fakeVerifier) > 0 {
		t.Errorf("got %v, and the verifier has %v", results, verifier.fakeVerifier)
	}
}

func TestExportLeavesOutOnlyWhatControllerBuilds(t *testing.T) {
	verifier := fakeVerifier{hostPolicy: oldPolicy, "omen-local": oldPolicy, "omen-host-web": oldPolicy}
	result := must.Get(exportPolicies(t.Context(), verifier, slices.Collect(maps.Keys(verifier)), t.TempDir()+"/policies"))(t)
	if !slices.Equal(result.Policies, []string{"omen-host-web", "omen-local"}) || len(result.Omitted) > 0 {
		t.Errorf("got %+v", result)
	}
}

func TestOnlyCurrentIndexRulesOutCopy(t *testing.T) {
	own := func(digit string) string { return keylimestate.HostPolicyPrefix + strings.Repeat(digit, 64) }
	file := filepath.Join(t.TempDir(), "index")
	for validFor, want := range map[time.Duration][]string{time.Hour: {"base", own("1"), own("3")}, -time.Hour: {"base", own("1"), own("2"), own("3")}} {
		index := keylimestate.AdditionsIndex{ValidUntil: time.Now().Add(validFor), ByHostPolicy: map[string]string{own("1"): "base", own("2"): "other"}}
		must.OK(t, os.WriteFile(file, must.Get(json.Marshal(index))(t), 0o600))
		if got := lists.Filter([]string{"base", "other", own("1"), own("2"), own("3")}, findDependents("base", file).mayInclude); !slices.Equal(got, want) {
			t.Errorf("valid for %s: %q", validFor, got)
		}
	}
}
