// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/packagecache"
	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/fakekeylime"
	"funlab.casa/omen/internal/testutil/must"
)

// memoryPackages keeps the hosts' lists and the package cache in memory. By default, the package "ls=1" has
// the one program /usr/bin/ls.
type memoryPackages struct {
	packagesMu sync.Mutex
	lists      map[string]string              // keyed by host name
	results    map[string]packagecache.Result // keyed as in "ls=1"
	resolveErr error                          // returned with a pending result
	listReads  int
	onResolve  func(host string)
}

func (m *memoryPackages) ReadPackages(_ context.Context, _ *bao.Session, host string) (string, error) {
	m.packagesMu.Lock()
	defer m.packagesMu.Unlock()
	m.listReads++
	return m.lists[host], nil
}

func (m *memoryPackages) Resolve(_ context.Context, r packagecache.Request) (results []packagecache.Result, err error) {
	if m.onResolve != nil {
		m.onResolve(r.Host)
	}
	for _, want := range r.Packages {
		id := want.Name + "=" + want.Version
		result, ok := m.results[id]
		if !ok {
			result = packagecache.Result{State: packagecache.Resolved, Programs: allowlist.List{program(id): true}}
		}
		if len(r.Kernels) > 0 && result.State == packagecache.Resolved {
			var lines []byte
			lines, _, result.Kernels = allowlist.LinesForKernels(result.Programs.Encode(), r.Kernels)
			result.Programs, _ = allowlist.DecodeList(lines)
		}
		if result.State == packagecache.Pending {
			err = m.resolveErr
		}
		results = append(results, result)
	}
	return results, err
}

var (
	pending = packagecache.Result{State: packagecache.Pending}
	unknown = packagecache.Result{State: packagecache.Refused, Reason: keylimestate.RefusedUnknown}
)

// program returns the entry for an ID such as "ls=1".
func program(id string) allowlist.Entry {
	name, _, _ := strings.Cut(id, "=")
	return allowlist.Entry{Path: "/usr/bin/" + name, Digest: hexDigest([]byte(id))}
}

func packages(ids ...string) (list []packagelist.Package) {
	for _, id := range ids {
		name, version, _ := strings.Cut(id, "=")
		list = append(list, packagelist.Package{Name: name, Architecture: "amd64", Version: version})
	}
	return list
}

func incoming(id string) []packagelist.File {
	return []packagelist.File{{Package: packages(id)[0], SHA256: hexDigest([]byte("deb " + id))}}
}

func imaLog(ids ...string) string {
	log := "10 00 ima-ng sha256:01 boot_aggregate\n"
	for _, id := range ids {
		log += fmt.Sprintf("10 00 ima-ng sha256:%s %s\n", program(id).Digest, program(id).Path)
	}
	return log
}

// newProgramsFleet returns a fleet whose host web has just got attest_programs, and would pass the check.
// It has the packages ls and sh, and has run ls.
func newProgramsFleet(t *testing.T) *testFleet {
	f := runScenario(t, "")
	f.lists = map[string]string{}
	f.results = map[string]packagecache.Result{}
	f.turnOn("web", f.machine)
	return f
}

// newCheckedFleet returns a fleet whose host web has its own policy.
func newCheckedFleet(t *testing.T) *testFleet {
	f := newProgramsFleet(t)
	f.settle()
	f.checkAssigned()
	f.Changes = nil
	return f
}

func (f *testFleet) turnOn(name string, machine *fakekeylime.Machine) {
	f.host(name).Settings.Programs = true
	f.host(name).Settings.Revision++
	machine.IMALog = imaLog("ls=1")
	f.sendFrom(name, packagelist.List{Installed: packages("ls=1", "sh=1"), Ready: true})
}

func (f *testFleet) send(list packagelist.List) { f.sendFrom("web", list) }

func (f *testFleet) sendFrom(host string, list packagelist.List) {
	f.packagesMu.Lock()
	defer f.packagesMu.Unlock()
	f.lists[host] = list.String()
	f.host(host).ListDigest = packagelist.Digest(list.String())
}

// settle polls until the controller has done all that it can. Between two polls, the verifier gets two
// quotes from each agent that it polls.
func (f *testFleet) settle() {
	for range 7 {
		for _, agent := range f.Agents {
			if agent.Status != "FAIL" {
				agent.Pass()
				agent.Pass()
			}
		}
		changes := len(f.Changes)
		f.poll()
		if len(f.Changes) == changes && !f.hasJobs() {
			return
		}
	}
}

func (f *testFleet) hasJobs() bool {
	for _, progress := range f.controller.programs.hosts {
		if progress.job != nil {
			return true
		}
	}
	return false
}

// setAdditions stores a policy with the given programs, and reloads the controller as "omen runtime-policy" does.
func (f *testFleet) setAdditions(name string, entries ...allowlist.Entry) {
	policy := allowlist.Policy{Files: allowlist.List{}}
	for _, e := range entries {
		policy.Files[e] = true
	}
	f.RuntimePolicies[name] = string(must.Get(policy.Encode())(f.t))
	f.controller.SetTenant(&f.memoryTenant)
}

// prune lets a day pass.
func (f *testFleet) prune() {
	f.controller.programs.hosts["web"].pruneAt = time.Time{}
	f.settle()
}

func (f *testFleet) ownPolicy() string { return keylimestate.HostPolicyName(f.machine.EK.TPMID) }

func (f *testFleet) storedPolicy() allowlist.Policy {
	f.t.Helper()
	return must.Get(allowlist.ParsePolicy([]byte(f.RuntimePolicies[f.ownPolicy()])))(f.t)
}

// checkAllows compares the programs in the policy of the host web with the given IDs.
func (f *testFleet) checkAllows(ids ...string) {
	f.t.Helper()
	var got, want []string
	for e := range f.storedPolicy().Files {
		if strings.HasPrefix(e.Path, "/") {
			got = append(got, e.Path+" "+e.Digest[:6])
		}
	}
	for _, id := range ids {
		want = append(want, program(id).Path+" "+program(id).Digest[:6])
	}
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		f.t.Errorf("the policy allows %q, want %q for %q", got, want, ids)
	}
}

// checkAnswer compares the stage of the host web, followed by its refusals, paths and flags.
func (f *testFleet) checkAnswer(want string) {
	f.t.Helper()
	answer := f.web().Programs
	words := []string{string(answer.Stage)}
	for _, refusal := range answer.Refused {
		words = append(words, refusal.Name+":"+string(refusal.Reason))
	}
	words = append(words, answer.Paths...)
	if answer.Assigned {
		words = append(words, "assigned")
	}
	if answer.List != f.web().ListDigest {
		words = append(words, "unanswered")
	}
	if got := strings.Join(words, " "); got != want {
		f.t.Errorf("the answer is %q, want %q: %+v\n%s", got, want, answer, &f.log)
	}
}

func (f *testFleet) checkAgentPolicy(want string) {
	f.t.Helper()
	if f.agent() == nil {
		f.t.Fatalf("the verifier lacks the agent: %+v\n%s", f.web().Status, &f.log)
	}
	usesIMA := checksOf(keylimeapi.AgentStatus{TPMPolicy: f.agent().TPMPolicy}) == keylimestate.ChecksPrograms
	if f.agent().RuntimePolicy != want || usesIMA != (want != "") {
		f.t.Errorf("the agent has the policy %q with %s, want %q\n%s", f.agent().RuntimePolicy, f.agent().TPMPolicy, want, &f.log)
	}
}

func (f *testFleet) checkAssigned() {
	f.t.Helper()
	f.checkAnswer("checked assigned")
	f.checkAgentPolicy(f.ownPolicy())
}

func (f *testFleet) checkNotAdded() {
	f.t.Helper()
	if slices.Contains(f.Changes, addAgent) {
		f.t.Errorf("the controller has added the agent: %q", f.Changes)
	}
}

func (f *testFleet) apply(steps string) {
	for name := range strings.FieldsSeq(steps) {
		fleetSteps[name](f)
	}
}
