// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/packagecache"
	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/fakekeylime"
	"funlab.casa/omen/internal/testutil/wait"
)

const signedPolicy = `{"payload": "e30=", "signatures": []}`

func TestOwnPolicyIsAssignedAfterCleanCheck(t *testing.T) {
	f := newCheckedFleet(t)
	f.checkAllows("ls=1", "sh=1")
	if origin := f.storedPolicy().Origin; origin.Agent != "web" || origin.Additions != keylimestate.LocalPolicy || origin.Digest != f.web().Programs.Additions {
		t.Errorf("origin %+v", origin)
	}
	if !strings.Contains(f.log.String(), `packages="ls amd64 1, sh amd64 1"`) {
		t.Errorf("the new packages are not logged: %s", &f.log)
	}
}

func TestOwnPolicyIsNotAssignedWithoutCleanCheck(t *testing.T) {
	installed := packages("ls=1", "sh=1")
	for want, change := range map[string]fleetStep{
		"no-list":                 func(f *testFleet) { f.web().ListDigest = "" },
		"resolving unanswered":    func(f *testFleet) { f.results["sh=1"] = pending },
		"unresolved sh:unknown":   func(f *testFleet) { f.results["sh=1"] = unknown },
		"reboot":                  func(f *testFleet) { f.machine.IMALog = imaLog() },
		"sha1":                    func(f *testFleet) { f.machine.IMALog = "10 00 ima-ng sha1:01 /usr/bin/ls\n" },
		"unlisted /usr/bin/miner": func(f *testFleet) { f.machine.IMALog = imaLog("ls=1", "miner=1") },
		"unlisted /usr/bin/ls":    func(f *testFleet) { f.machine.IMALog = imaLog("ls=1", "ls=0") },
		"unlisted entry 3":        func(f *testFleet) { f.machine.IMALog += "garbage\n" },
		"resolving":               failRequest("GET agent/quotes/integrity"),
		"assigning":               func(f *testFleet) { f.send(packagelist.List{Installed: installed}) }, // apt may still pass unasked
		"unlisted /etc/cron.daily/x": func(f *testFleet) {
			f.send(packagelist.List{Installed: installed, Strays: []string{"/etc/cron.daily/x"}, Ready: true})
		},
		"unlisted /usr/bin/sh": func(f *testFleet) {
			f.send(packagelist.List{Installed: installed, Strays: []string{"/usr/bin/sh"}, Ready: true})
		},
		"unlisted /etc/copy": func(f *testFleet) {
			f.setAdditions(keylimestate.LocalPolicy, program("local=1"))
			copies := []packagelist.Diversion{{From: "/usr/bin/local", To: "/etc/copy"}, {From: "/usr/bin/ls", To: "/etc/ls"}}
			f.send(packagelist.List{Installed: installed, Diversions: copies, Ready: true})
		},
		"assigning cat:unknown": func(f *testFleet) {
			f.results["cat=1"] = unknown
			f.send(packagelist.List{Installed: installed, Incoming: incoming("cat=1"), Ready: true})
		},
	} {
		t.Run(want, func(t *testing.T) {
			f := newProgramsFleet(t)
			change(f)
			f.settle()
			f.checkAnswer(want)
			f.checkAgentPolicy("")
		})
	}
}

func TestObstacleBlocksOwnPolicy(t *testing.T) {
	for detail, change := range map[string]fleetStep{
		`"omen-local": it is signed`:   func(f *testFleet) { f.RuntimePolicies[keylimestate.LocalPolicy] = signedPolicy },
		`no runtime policy "missing"`:  fleetSteps["missing-policy"],
		`keeps the runtime policy "ke`: fleetSteps["kept-policy"],
		"push agent":                   fleetSteps["push-settings"],
		"refuses the host's runtime policy": func(f *testFleet) {
			respondWith("POST verifier/allowlists/"+f.ownPolicy(), fakekeylime.Status(http.StatusUnauthorized))(f)
		},
	} {
		t.Run(detail, func(t *testing.T) {
			f := newProgramsFleet(t)
			change(f)
			f.settle()
			answer := f.web().Programs
			if answer.Stage != keylimestate.StageBlocked || !strings.Contains(answer.Detail, detail) || f.agent().RuntimePolicy == f.ownPolicy() {
				t.Errorf("answer %+v, policy %q", answer, f.agent().RuntimePolicy)
			}
		})
	}
}

func TestAdditionsCompleteTheCheck(t *testing.T) {
	f := newProgramsFleet(t)
	f.results["local=1"] = unknown
	f.machine.IMALog = imaLog("ls=1", "local=1")
	f.send(packagelist.List{Installed: packages("ls=1", "local=1"), Strays: []string{"/usr/bin/job"}, Ready: true})
	f.settle()
	f.checkAnswer("unresolved local:unknown")

	marker := allowlist.Entry{Path: allowlist.Marker("local", "amd64", "1"), Digest: incoming("local=1")[0].SHA256}
	f.setAdditions(keylimestate.LocalPolicy, marker, program("local=1"), program("job=1"))
	f.poll()
	f.checkAnswer("resolving local:unknown")
	f.settle()
	f.checkAssigned()

	t.Log("the marker covers only the file that the operator has added")
	files := incoming("local=1")
	f.send(packagelist.List{Installed: packages("ls=1"), Incoming: files})
	f.settle()
	f.checkAssigned()
	files[0].SHA256 = hexDigest([]byte("rebuilt"))
	f.send(packagelist.List{Installed: packages("ls=1"), Incoming: files})
	f.settle()
	f.checkAnswer("checked local:unknown assigned")
}

func TestUsersJobIsNamedUntilAdditionsHaveIt(t *testing.T) {
	f := newProgramsFleet(t)
	f.send(packagelist.List{Installed: packages("ls=1"), UserJobs: []string{"/home/ann/my job"}, Ready: true})
	f.settle()
	f.checkAssigned()
	if jobs := f.web().Programs.UserJobs; !slices.Equal(jobs, []string{"/home/ann/my job"}) {
		t.Errorf("the answer names %q", jobs)
	}
	f.setAdditions(keylimestate.LocalPolicy, allowlist.Entry{Path: "/home/ann/my_job", Digest: program("job=1").Digest})
	f.settle()
	if jobs := f.web().Programs.UserJobs; len(jobs) > 0 {
		t.Errorf("the answer still names %q", jobs)
	}
}

func TestListThatChangesAfterCheckStopsAssignment(t *testing.T) {
	f := newProgramsFleet(t)
	f.poll() // adds the agent with its new settings, and checks the host
	f.agent().Pass()
	f.results["cat=1"] = pending
	f.send(packagelist.List{Installed: packages("ls=1", "sh=1"), Incoming: incoming("cat=1")})
	f.settle()
	f.checkAnswer("resolving unanswered")
	f.checkAgentPolicy("")
}

func TestCheckIsRepeatedIfAgentCannotBeAddedAtOnce(t *testing.T) {
	f := newProgramsFleet(t)
	f.poll()
	f.apply("retrying poll")
	f.machine.IMALog = imaLog("ls=1", "miner=1")
	f.settle()
	f.checkAnswer("unlisted /usr/bin/miner")
	f.checkAgentPolicy("")
}

func TestHostKeepsItsPolicyUntilOwnIsAssigned(t *testing.T) {
	for steps, want := range map[string]string{
		"old-policy":                          "old",
		"old-policy policy":                   "old",
		"old-policy poll absent poll reset":   "old",
		"policy":                              "", // only the additions, which would fail the host
		"policy new-host":                     "",
		"kept-policy replace-policy":          "kept",
		"old-policy poll given-up poll reset": "old",
	} {
		t.Run(steps, func(t *testing.T) {
			f := newProgramsFleet(t)
			f.machine.IMALog = imaLog()
			f.apply(steps + " new-settings")
			f.settle()
			f.checkAnswer("reboot")
			f.checkAgentPolicy(want)

			f.machine.IMALog = imaLog("ls=1")
			f.apply("retrying poll")
			f.settle()
			f.checkAssigned()
		})
	}
}

func TestAgentKeepsPolicyOfUnknownNameUntilOwnIsAssigned(t *testing.T) {
	for _, steps := range []string{"uses-ima", "uses-ima no-marker"} {
		f := newProgramsFleet(t)
		f.machine.IMALog = imaLog()
		f.apply(steps)
		f.settle()
		f.checkNotAdded()

		f.machine.IMALog = imaLog("ls=1")
		f.apply("reload")
		f.settle()
		f.checkAssigned()
	}
}

func TestAnswerWaitsForSecondQuoteAfterStore(t *testing.T) {
	for _, steps := range []string{"poll poll", "poll restart poll poll"} {
		f := newCheckedFleet(t)
		f.send(packagelist.List{Installed: packages("ls=1", "sh=1"), Incoming: incoming("ls=2")})
		// Quotes before the store do not count.
		before("PUT verifier/allowlists/"+f.ownPolicy(), func(f *testFleet) { f.apply("passes passes") })(f)
		f.apply(steps)
		f.checkAllows("ls=1", "ls=2", "sh=1")
		f.apply("passes poll")
		f.checkAnswer("checked assigned unanswered")
		f.apply("passes poll")
		f.checkAssigned()
		f.checkNotAdded()
	}
}

func TestAnswerDoesNotWaitForAgentThatIsNotPolled(t *testing.T) {
	f := newCheckedFleet(t)
	f.send(packagelist.List{Installed: packages("ls=2", "sh=1")})
	f.apply("bad-log poll poll")
	f.checkAssigned()
}

func TestListStaysUnansweredUntilItsPackagesAreStored(t *testing.T) {
	for name, change := range map[string]fleetStep{
		"pending":          func(f *testFleet) { f.results["ls=2"] = pending },
		"store fails":      func(f *testFleet) { failRequest("PUT verifier/allowlists/" + f.ownPolicy())(f) },
		"policy is unread": func(f *testFleet) { failRequest("GET verifier/allowlists/" + f.ownPolicy())(f) },
		"additions unread": failRequest("GET verifier/allowlists/" + keylimestate.LocalPolicy),
	} {
		t.Run(name, func(t *testing.T) {
			f := newCheckedFleet(t)
			change(f)
			f.send(packagelist.List{Installed: packages("ls=1", "sh=1"), Incoming: incoming("ls=2")})
			f.settle()
			f.checkAnswer("checked assigned unanswered")
			f.checkAllows("ls=1", "sh=1")

			clear(f.results)
			clear(f.Hooks)
			f.controller.programs.hosts["web"].retryAt = time.Time{}
			f.settle()
			f.checkAssigned()
		})
	}
}

func TestRefusalsOfIncomingPackagesComeFirst(t *testing.T) {
	f := newCheckedFleet(t)
	f.results["sh=1"] = unknown
	f.results["zip=1"] = unknown
	f.send(packagelist.List{Installed: packages("ls=1", "sh=1"), Incoming: incoming("zip=1")})
	f.settle()
	f.checkAnswer("checked zip:unknown sh:unknown assigned")
	f.checkAllows("ls=1", "sh=1")
}

func TestOnlyRefusalOfInstalledPackageIsProblem(t *testing.T) {
	f := newCheckedFleet(t)
	f.results["zip=1"] = unknown
	f.send(packagelist.List{Installed: packages("ls=1"), Incoming: incoming("zip=1")})
	f.settle()
	if detail := f.web().Programs.Detail; detail != "" {
		t.Errorf("detail %q", detail)
	}
	f.send(packagelist.List{Installed: packages("ls=1", "zip=1")})
	f.settle()
	if detail := f.web().Programs.Detail; !strings.Contains(detail, "the host has the package zip amd64 1, which is in no signed") {
		t.Errorf("detail %q", detail)
	}
}

func TestAssignedHostNeverFallsBack(t *testing.T) {
	for _, steps := range []string{
		"restart new-settings",
		"given-up restart",
		"violation poll restart reset new-settings",
		"absent poll restart new-settings",
		"add-fails new-settings poll poll poll restart keylime-recovers",
		"policy new-settings",
	} {
		t.Run(steps, func(t *testing.T) {
			f := newCheckedFleet(t)
			f.apply(steps)
			f.machine.IMALog = imaLog("ls=1", "miner=1") // the verifier has to see this
			f.settle()
			f.checkAssigned()
			if !slices.Contains(f.Changes, addAgent) {
				t.Errorf("changes %q", f.Changes)
			}
		})
	}
}

func TestAssignmentSurvivesLostReport(t *testing.T) {
	f := newProgramsFleet(t)
	f.apply("poll passes then-read-only poll restart openbao-writable")
	f.checkAgentPolicy(f.ownPolicy())
	f.machine.IMALog = imaLog()
	f.settle()
	f.checkAssigned()
}

func TestOwnPolicyClearsNoFailure(t *testing.T) {
	for _, failure := range []string{"violation", "bad-log"} {
		unassigned := newProgramsFleet(t)
		unassigned.poll()
		unassigned.Changes = nil
		for _, f := range []*testFleet{newProgramsFleet(t), unassigned, newCheckedFleet(t)} {
			f.apply(failure)
			f.send(packagelist.List{Installed: packages("ls=1", "sh=2"), Ready: true})
			f.settle()
			f.checkNotAdded()
		}
	}
}

func TestAgentIsAddedOnlyAfterItsListIsAnswered(t *testing.T) {
	f := newCheckedFleet(t)
	f.web().ListDigest = "" // as after a quarantine
	f.apply("violation poll reset new-settings")
	f.settle()
	f.checkAnswer("no-list assigned")

	f.results["ls=2"] = pending
	f.send(packagelist.List{Installed: packages("ls=2", "sh=1")})
	f.settle()
	f.checkNotAdded()

	clear(f.results)
	before(addAgent, func(f *testFleet) { f.checkAllows("ls=1", "ls=2", "sh=1") })(f)
	f.settle()
	f.checkAssigned()
	if f.web().Status.State != keylimestate.Attested {
		t.Errorf("status %+v", f.web().Status)
	}
}

func TestLostPolicyIsRebuiltBeforeAgentIsAdded(t *testing.T) {
	f := newCheckedFleet(t)
	clear(f.RuntimePolicies)
	f.machine.IMALog = imaLog("ls=0", "ls=1") // the host has upgraded ls since it booted
	f.apply("absent poll restart new-settings")
	f.settle()
	f.checkAnswer("unlisted /usr/bin/ls assigned")
	f.checkNotAdded()

	f.machine.IMALog = imaLog("ls=1")
	before(addAgent, func(f *testFleet) { f.checkAllows("ls=1", "sh=1") })(f)
	f.settle()
	f.checkAssigned()
}

func TestPolicyFromBackupIsCheckedBeforeAgentIsAdded(t *testing.T) {
	f := newCheckedFleet(t)
	f.machine.IMALog = imaLog("ls=1", "ls=2") // the host has upgraded ls since the backup, which has its list too
	f.agent().Metadata = strings.Replace(f.agent().Metadata, "{", `{"restored":true,`, 1)
	f.apply("given-up restart")
	f.settle()
	f.checkAnswer("unlisted /usr/bin/ls assigned")
	f.checkNotAdded()

	f.send(packagelist.List{Installed: packages("ls=2", "sh=1")})
	f.settle()
	f.checkAssigned()
	if strings.Contains(f.agent().Metadata, "restored") || f.web().Status.State != keylimestate.Attested {
		t.Errorf("the agent has the metadata %s, and the status %+v", f.agent().Metadata, f.web().Status)
	}
}

func TestPolicyThatVanishesAtLastMomentIsNotReplacedByNone(t *testing.T) {
	f := newCheckedFleet(t)
	f.agent().Metadata = strings.Replace(f.agent().Metadata, f.ownPolicy(), "", 1) // a restored database
	f.agent().TPMPolicy = ""
	f.apply("given-up poll")
	delete(f.RuntimePolicies, f.ownPolicy())
	f.poll()
	f.checkNotAdded()
}

func TestRestoredPolicyIsBroughtUpToDate(t *testing.T) {
	f := newCheckedFleet(t)
	earlier := f.RuntimePolicies[f.ownPolicy()]
	f.send(packagelist.List{Installed: packages("ls=2", "sh=1")})
	f.settle()
	f.RuntimePolicies[f.ownPolicy()] = earlier
	f.agent().Count = 3
	f.poll()
	f.checkAllows("ls=1", "ls=2", "sh=1")
}

func TestUnreadableAdditionsLeaveAssignedHostAsItIs(t *testing.T) {
	f := newCheckedFleet(t)
	f.setAdditions(keylimestate.LocalPolicy, program("job=1"))
	f.settle()
	f.RuntimePolicies[keylimestate.LocalPolicy] = signedPolicy
	f.apply("reload given-up")
	f.settle()
	f.checkAnswer("blocked assigned")
	f.checkAllows("ls=1", "sh=1", "job=1")
	f.checkAgentPolicy(f.ownPolicy())
	if f.web().Status.State != keylimestate.Attested {
		t.Errorf("status %+v", f.web().Status)
	}
}

func TestAnswerNamesPublicExclusionAndUpdatesGoOn(t *testing.T) {
	f := newCheckedFleet(t)
	for i, want := range []keylimestate.PublicExclusion{
		{Pattern: "/tmp/.*", Prefix: "/tmp/"}, {Pattern: `/tmp/sqlite-\w+\.so$`}, {Pattern: ".*", Prefix: "/tmp/"},
		{Pattern: "/dev", Prefix: "/dev/shm/"}, {Pattern: `/run/user/\d+/`, Prefix: "/run/user/"}, {Pattern: "(?!/usr)"}, {Pattern: "/srv/"},
	} {
		f.RuntimePolicies[keylimestate.LocalPolicy] = fmt.Sprintf(`{"excludes": [%q]}`, want.Pattern)
		f.apply("reload")
		f.send(packagelist.List{Installed: packages("ls=1"), Incoming: incoming(fmt.Sprint("sh=", i))})
		f.settle()
		f.checkAssigned()
		if want.Prefix == "" && want.Pattern != "(?!/usr)" {
			want.Pattern = ""
		}
		if got := f.web().Programs.PublicExclusion; got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}

func TestPublicExclusionIsReportedWhileHostsPolicyHasIt(t *testing.T) {
	f := newCheckedFleet(t)
	for _, additions := range []string{`{"excludes": ["/tmp/"]}`, signedPolicy} {
		f.RuntimePolicies[keylimestate.LocalPolicy] = additions
		f.apply("restart")
		f.settle()
		if got := f.web().Programs.PublicExclusion.Pattern; got != "/tmp/" {
			t.Errorf("with %s: got %q", additions, got)
		}
	}
}

func TestLogThatStaysUnreadableNoLongerCounts(t *testing.T) {
	f := newCheckedFleet(t)
	failRequest("GET agent/quotes/integrity")(f)
	clear(f.controller.imaInspectedAt)
	for _, want := range []keylimestate.IMALog{keylimestate.IMAHasPrograms, keylimestate.IMAUnreadable} {
		f.poll()
		if got := f.web().Status.IMA; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		f.controller.imaUnreadableSince["web"] = time.Now().Add(-imaGracePeriod)
	}
}

func TestCopyFollowsAdditions(t *testing.T) {
	f := newCheckedFleet(t)
	f.results["sh=1"] = pending // the cache is lost
	f.setAdditions(keylimestate.LocalPolicy, program("job=1"), program("job=2"), program("sh=1"))
	f.settle()
	f.checkAllows("ls=1", "sh=1", "job=1", "job=2")

	f.machine.IMALog = imaLog("ls=1", "job=1")
	f.setAdditions(keylimestate.LocalPolicy, program("job=2"))
	f.settle()
	f.checkAllows("ls=1", "sh=1", "job=2")
}

func TestAdditionsAreRereadWithoutReload(t *testing.T) {
	f := newCheckedFleet(t)
	f.RuntimePolicies[keylimestate.LocalPolicy] = fmt.Sprintf(`{"digests": {"/usr/bin/job": [%q]}}`, program("job=1").Digest)
	version := f.controller.programs.additions[keylimestate.LocalPolicy]
	version.readAt = version.readAt.Add(-pollsPerAdditionsRead * time.Minute)
	f.controller.programs.additions[keylimestate.LocalPolicy] = version
	f.poll()
	f.checkAllows("ls=1", "sh=1", "job=1")
}

func TestPruneKeepsWhatHostMayStillNeed(t *testing.T) {
	all := []string{"ls=1", "ls=2", "sh=1", "sh=2"}
	for name, tc := range map[string]struct {
		change fleetStep
		want   []string
	}{
		"rebooted":         {func(*testFleet) {}, []string{"ls=2", "sh=2"}},
		"in the log":       {func(f *testFleet) { f.machine.IMALog = imaLog("ls=1", "miner=1") }, []string{"ls=1", "ls=2", "sh=2"}},
		"pending package":  {func(f *testFleet) { f.results["ls=2"] = pending }, all},
		"unknown package":  {func(f *testFleet) { f.results["ls=2"] = unknown }, all},
		"unknown incoming": {func(f *testFleet) { f.results["sh=2"] = unknown }, all},
		"unreadable log":   {failRequest("GET agent/quotes/integrity"), all},
		"empty log":        {func(f *testFleet) { f.machine.IMALog = "" }, all},
		"partial log": {respondWith("GET agent/quotes/integrity",
			fakekeylime.OK(map[string]any{"ima_measurement_list": imaLog("ls=2"), "ima_measurement_list_entry": 9})), all},
		"failing host": {fleetSteps["bad-log"], all},
		"lost list":    {func(f *testFleet) { clear(f.lists) }, all},
		"partial list": {func(f *testFleet) {
			f.send(packagelist.List{Installed: packages("ls=2"), Incoming: incoming("sh=2"), Partial: true})
		}, all},
	} {
		t.Run(name, func(t *testing.T) {
			f := newCheckedFleet(t)
			f.send(packagelist.List{Installed: packages("ls=2"), Incoming: incoming("sh=2")})
			f.machine.IMALog = imaLog("ls=2")
			f.settle()
			f.checkAllows(all...)
			tc.change(f)
			f.prune()
			f.checkAllows(tc.want...)
		})
	}
}

func TestPruneKeepsObsoleteConffile(t *testing.T) {
	f := newCheckedFleet(t)
	conffile := allowlist.Entry{Path: "/etc/cron.daily/job", Digest: program("job=1").Digest}
	f.results["job=1"] = packagecache.Result{State: packagecache.Resolved, Programs: allowlist.List{conffile: true}}
	for _, job := range []string{"job=1", "job=2"} {
		f.send(packagelist.List{Installed: packages("ls=1", job)})
		f.settle()
	}
	f.prune()
	if files := f.storedPolicy().Files; !files[conffile] || files[program("sh=1")] {
		t.Errorf("the policy has %v", files)
	}
}

func TestHostWidensOnlyItsOwnPolicy(t *testing.T) {
	f := newCheckedFleet(t)
	f.turnOn("db", f.addHost("db"))
	f.sendFrom("db", packagelist.List{Installed: packages("ls=1", "nc=1"), Ready: true})
	f.settle()
	f.prune()
	f.checkAllows("ls=1", "sh=1")
	if policy := f.Agents["db"].RuntimePolicy; policy == f.ownPolicy() || !strings.Contains(f.RuntimePolicies[policy], "/usr/bin/nc") {
		t.Errorf("db has the policy %q", policy)
	}
}

func TestDiversionAllowsOnlyPackagesDigest(t *testing.T) {
	f := newCheckedFleet(t)
	f.setAdditions(keylimestate.LocalPolicy, program("job=1"))
	f.send(packagelist.List{Installed: packages("ls=1", "sh=1"), Diversions: []packagelist.Diversion{
		{From: "/bin/ls", To: "/bin/ls real", By: "wrapper"},
		{From: "/usr/bin/sh", To: "/usr/bin/sh.distrib", By: "sh"},
		{From: "/usr/bin/job", To: "/tmp/job"},
		{From: "/usr/bin/miner", To: "/tmp/miner"},
		{From: "/usr/bin/ls", To: "/etc/cron.daily/copy"},
	}})
	f.settle()
	want := allowlist.List{
		program("ls=1"): true, program("sh=1"): true, program("job=1"): true, addedMarkerOf(program("job=1")): true,
		{Path: "/usr/bin/ls_real", Digest: program("ls=1").Digest}:     true,
		{Path: "/etc/cron.daily/copy", Digest: program("ls=1").Digest}: true,
	}
	if got := f.storedPolicy().Files; string(got.Encode()) != string(want.Encode()) {
		t.Errorf("the policy has\n%s", got.Encode())
	}
}

// The limit on digests bounds a policy's size only if the paths that a host chooses are short.
func TestDiversionCannotInflatePolicy(t *testing.T) {
	longest := "/" + strings.Repeat("a", 159)
	for to, want := range map[string]int{longest: 2, longest + "a": 1, "/usr/bin/<<<": 1, "/usr/bin/é": 1, `/usr/bin/"`: 1} {
		list := &packagelist.List{Installed: packages("ls=1"), Diversions: []packagelist.Diversion{{From: "/usr/bin/ls", To: to}}}
		b := newPolicyBuilder(list, allowlist.Policy{}, allowlist.Policy{})
		b.setResults(b.wants(), []packagecache.Result{{State: packagecache.Resolved, Programs: allowlist.List{program("ls=1"): true}}})
		if got := b.listedPrograms(); len(got) != want {
			t.Errorf("the diversion to %s gives %d entries, want %d", to, len(got), want)
		}
	}
}

func TestOnlyPackageBringsItsToolsExclusions(t *testing.T) {
	dkms := allowlist.Entry{Path: "/usr/sbin/dkms", Digest: program("dkms=1").Digest}
	divertTo := func(to string) fleetStep {
		return func(f *testFleet) {
			f.send(packagelist.List{Installed: packages("ls=1"), Diversions: []packagelist.Diversion{{From: "/usr/bin/ls", To: to}}})
		}
	}
	for name, change := range map[string]fleetStep{
		"diversion":          divertTo("/usr/sbin/dkms"),
		"diversion to /sbin": divertTo("/sbin/dkms"),
		"addition":           func(f *testFleet) { f.setAdditions(keylimestate.LocalPolicy, dkms) },
		"package": func(f *testFleet) {
			f.results["dkms=1"] = packagecache.Result{State: packagecache.Resolved, Programs: allowlist.List{dkms: true}}
			f.send(packagelist.List{Installed: packages("ls=1", "dkms=1")})
		},
	} {
		f := newCheckedFleet(t)
		change(f)
		f.settle()
		f.checkAssigned()
		if excludes := f.storedPolicy().Excludes; slices.Contains(excludes, "/var/lib/dkms/") != (name == "package") {
			t.Errorf("%s: the policy excludes %q", name, excludes)
		}
	}
}

// The tenant's host may have cached the package's digests long ago.
func TestErlangsPackageAllowsItsEmptyMemory(t *testing.T) {
	f := newProgramsFleet(t)
	f.machine.IMALog += fmt.Sprintf("10 00 ima-ng sha256:%s memfd:vmem\n", hexDigest(make([]byte, 4096)))
	f.settle()
	f.checkAnswer("unlisted memfd:vmem")
	f.send(packagelist.List{Installed: packages("ls=1", "beam.smp=1"), Ready: true})
	f.settle()
	f.checkAssigned()
}

func TestPolicyStaysWithinLimit(t *testing.T) {
	large := func(version string) listedPackage {
		programs := allowlist.List{}
		for i := range packagecache.MaxDigests/2 + 1 {
			programs[allowlist.Entry{Path: fmt.Sprint("/lib/", i), Digest: version}] = true
		}
		return listedPackage{packages("linux=" + version)[0], programs}
	}
	b := newPolicyBuilder(new(packagelist.List), allowlist.Policy{}, allowlist.Policy{Files: large("1").programs})
	b.resolved = []listedPackage{large("2"), {packages("ls=1")[0], allowlist.List{program("ls=1"): true}}}
	if !b.exceedsLimit() {
		t.Error("a prune is not requested")
	}
	policy := b.build(allowlist.Origin{})
	want := []keylimestate.Refusal{{Package: large("2").Package, Reason: keylimestate.RefusedLimit}}
	if len(policy.Files) != packagecache.MaxDigests/2+2 || !slices.Equal(b.refused, want) {
		t.Errorf("%d digests, refused %v", len(policy.Files), b.refused)
	}
}

func TestPolicyGoesOnceNothingNeedsIt(t *testing.T) {
	off := func(f *testFleet) {
		f.web().Settings.Programs = false
		f.apply("new-settings")
	}
	for name, tc := range map[string]struct {
		change fleetStep
		steps  string
		stays  bool
	}{
		"setting removed":           {change: off},
		"host removed":              {steps: "removed"},
		"removed during a restart":  {steps: "removed restart"},
		"agent still uses it":       {change: off, steps: "violation", stays: true},
		"agent is being added":      {change: off, steps: "add-fails", stays: true},
		"agent is absent":           {steps: "absent restart", stays: true},
		"not yet assigned":          {change: func(f *testFleet) { f.web().Record = keylimestate.Record{Settings: f.web().Settings} }, steps: "absent unregistered restart", stays: true},
		"OpenBao does not respond":  {steps: "absent restart openbao-down", stays: true},
		"verifier does not respond": {steps: "removed restart agents-unreadable", stays: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newCheckedFleet(t)
			f.RuntimePolicies["base"] = runtimePolicy
			if tc.change != nil {
				tc.change(f)
			}
			f.apply(tc.steps)
			f.settle()
			wasDeleted := slices.Contains(f.Changes, "DELETE verifier/allowlists/"+f.ownPolicy())
			if wasDeleted == tc.stays || (f.RuntimePolicies[f.ownPolicy()] != "") != tc.stays || f.RuntimePolicies["base"] == "" {
				t.Errorf("changes %q", f.Changes)
			}
		})
	}
}

// A site may have named its own policies like the hosts' ACL policies.
func TestSitesPolicyWithSimilarNameStays(t *testing.T) {
	f := newCheckedFleet(t)
	f.RuntimePolicies["omen-host-web"] = runtimePolicy
	f.apply("restart")
	f.settle()
	if f.RuntimePolicies["omen-host-web"] == "" {
		t.Errorf("changes %q", f.Changes)
	}
}

func TestQuietHostCostsNoRequests(t *testing.T) {
	requests := func(f *testFleet) int {
		f.listReads = 0
		clear(f.Requests)
		f.apply("restart poll poll poll")
		if f.controller.poll(t.Context(), true) {
			t.Error("the controller polls faster")
		}
		return f.Requests["verifier"] + f.listReads
	}
	without := requests(runScenario(t, ""))
	if with := requests(newCheckedFleet(t)); with != without+1 { // the additions
		t.Errorf("%d requests with attest_programs, and %d without", with, without)
	}
}

func TestWaitingHostGetsLimitedFollowUps(t *testing.T) {
	f := newCheckedFleet(t)
	f.results["ls=2"] = pending
	f.apply("restart poll")
	f.send(packagelist.List{Installed: packages("ls=2")})
	if !f.controller.poll(t.Context(), true) {
		t.Error("apt has to wait for a regular poll")
	}
	f.controller.programs.batches.Wait()
	f.controller.programs.hosts["web"].followUps = maxFollowUpsPerHour
	if f.controller.poll(t.Context(), true) {
		t.Error("a host can keep the controller polling fast")
	}
	f.controller.programs.batches.Wait()
}

func TestFollowUpPollsYieldToBacklogOfJobs(t *testing.T) {
	for name, test := range map[string]struct {
		unfinished         int
		pollDuration, want time.Duration
	}{
		"few jobs":    {jobsPerFollowUp, 2 * time.Second, followUpDelay},
		"quick polls": {jobsPerFollowUp + 1, 100 * time.Millisecond, followUpDelay},
		"slow polls":  {jobsPerFollowUp + 1, 2 * time.Second, 18 * time.Second},
	} {
		c := &Controller{programs: newProgramsTracker()}
		t.Cleanup(c.programs.close)
		finished := new(policyJob)
		finished.result.Store(new(jobResult))
		c.programs.hosts["finished"] = &hostProgress{job: finished}
		c.programs.hosts["idle"] = &hostProgress{}
		for i := range test.unfinished {
			c.programs.hosts[fmt.Sprint("web", i)] = &hostProgress{job: new(policyJob)}
		}
		if got := c.delayOfFollowUp(test.pollDuration, false); got != test.want {
			t.Errorf("%s: the follow-up comes after %v, want %v", name, got, test.want)
		}
	}
}

func TestSlowHostDelaysNeitherPollsNorOtherHosts(t *testing.T) {
	f := newCheckedFleet(t)
	f.turnOn("db", f.addHost("db"))
	release := make(chan struct{})
	defer f.controller.programs.close()
	defer close(release)
	var isStuck atomic.Bool
	f.onResolve = func(host string) {
		if host == "db" {
			isStuck.Store(true)
			<-release
		}
	}
	f.send(packagelist.List{Installed: packages("ls=2", "sh=1")})
	f.apply("bad-log") // so that the answer needs no quotes
	wait.ForSuccess(t, time.Minute, func(ctx context.Context) error {
		f.controller.poll(ctx, false)
		if answer := f.web().Programs; answer.List != f.web().ListDigest || !isStuck.Load() {
			return fmt.Errorf("answer %+v", answer)
		}
		return nil
	})
}
