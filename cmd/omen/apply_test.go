// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/operator/rollout"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/termtest"
	"funlab.casa/omen/internal/util/termcolor"
	"funlab.casa/omen/internal/util/termsafe"
)

// A certificate is "in use" only if the host says so.
func TestPrintHostResult(t *testing.T) {
	until := time.Date(2026, 12, 19, 15, 17, 0, 0, time.UTC)
	var output strings.Builder
	show := func(r *rollout.Result) { must.OK(t, termsafe.PrintJSONOrTable(&output, false, r, printHostResult)) }
	show(&rollout.Result{Host: "spire", Served: []remote.InstalledCertificate{
		{Certificate: "verifier", CommonName: "verifier.test", NotAfter: until, Observed: observed.InUse},
		{Certificate: "verifier-client", CommonName: "verifier.test", NotAfter: until},
		{Certificate: "registrar", CommonName: "registrar.test", NotAfter: until, UnverifiedReason: "it is not running", Hint: "start it"},
		{Certificate: "nginx", CommonName: "www.test", NotAfter: until, UnverifiedReason: "nothing listens", Hint: "add in its server { }:\nssl_certificate a;"},
	}})
	show(&rollout.Result{Host: "web3", TPM: "sha256-fb29aaf4bb", Served: []remote.InstalledCertificate{{Certificate: "nginx", CommonName: "web3.test", NotAfter: until}}})
	show(&rollout.Result{Host: "web4", ManualJoinArgs: []string{"nginx", "shop"}})
	show(&rollout.Result{Host: "web5"})
	const want = `spire  verifier         verifier.test in use, expires 2026-12-19 15:17:00 UTC
spire  verifier-client  verifier.test installed as a client certificate, expires 2026-12-19 15:17:00 UTC
spire  registrar        registrar.test installed but not verified, expires 2026-12-19 15:17:00 UTC: it is not running
                        hint from the host: start it
spire  nginx            www.test installed but not verified, expires 2026-12-19 15:17:00 UTC: nothing listens
                        hint from the host: add in its server { }:
                        ssl_certificate a;
web3  web3.test installed, expires 2026-12-19 15:17:00 UTC
web4  to finish, run the join command on the host. To print that command, run: omen join-command nginx shop
web5  done
`
	if output.String() != want {
		t.Errorf("%s\nwant\n%s", output.String(), want)
	}
}

// While it asks for confirmation, "omen apply" must not suggest what it is about to do itself.
func TestPlanOmitsHintsThatApplyCarriesOut(t *testing.T) {
	diff := &planner.Diff{
		Hosts: []*planner.HostDiff{{Host: "web3", SSH: "root@web3", Rejoin: true}, {Host: "web5", Rejoin: true}},
		Drifts: []*planner.Drift{
			{Host: "web3", Problem: "lacks trust", Hint: "join web3", JoinArgs: []string{"trust"}, Planned: true},
			{Host: "web3", Problem: "has expired", Hint: "inspect web3"},
			{Host: "web5", Problem: "lacks trust", Hint: "join web5", JoinArgs: []string{"trust"}},
		},
	}
	var plan, confirmation strings.Builder
	printPlan(&plan, diff)
	printPlanToConfirm(&confirmation, diff)
	if got := plan.String(); strings.Contains(got, "join web3") || !strings.Contains(got, "inspect web3") || !strings.Contains(got, "join web5") {
		t.Errorf("omen plan:\n%s", got)
	}
	if got := confirmation.String(); strings.Contains(got, "! web3") || !strings.Contains(got, "! web5  lacks trust\n  hint: join web5\n") {
		t.Errorf("omen apply:\n%s", got)
	}
}

func TestPlanIsColoredOnTerminal(t *testing.T) {
	diff := &planner.Diff{Hosts: []*planner.HostDiff{{Host: "web3", New: true}, {Host: "db"}}, Drifts: []*planner.Drift{{Host: "web5"}}}
	got := termtest.Capture(t, "xterm", "", func(w io.Writer) { must.OK(t, termcolor.PrintJSONOrTable(w, false, diff, printPlan)) })
	for _, want := range []string{"\x1b[32m+ web3\x1b[0m  ", "\x1b[33m~ db\x1b[0m    ", "\x1b[1;31m! web5\x1b[0m"} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is not in %q", want, got)
		}
	}
}

func TestPrintProgress(t *testing.T) {
	var output strings.Builder
	web3 := &planner.HostDiff{Host: "web3", SSH: "root@web3"}
	printProgress(&output, rollout.Progress{Diff: web3})
	printProgress(&output, rollout.Progress{Diff: &planner.HostDiff{Host: "bao", SSH: "root@bao", Local: true}})
	printProgress(&output, rollout.Progress{Diff: web3, Result: &rollout.Result{Err: io.EOF}, Elapsed: 2400 * time.Millisecond, Finished: 1, Total: 2})
	const want = "Updating web3 over SSH (root@web3)...\nUpdating bao on this machine...\nFailed on web3 after 2s (1 of 2)\n"
	if output.String() != want {
		t.Errorf("%s\nwant\n%s", &output, want)
	}
}

func TestApplyPrintsProgressToStderr(t *testing.T) {
	cluster := startOpenBao(t)
	address := cluster.Nodes[0].Address
	runOmenExpect(t, 0, "", "init", "--address", address, "--yes")
	t.Chdir(t.TempDir())
	must.OK(t, os.WriteFile("fleet.toml", fmt.Appendf(nil, "server = %q\n[host.a]\nnginx = [\"a.test\"]\n[host.b]\nnginx = [\"b.test\"]\n", address), 0o600))
	stdout, stderr := runOmenExpect(t, 0, "", "apply", "--no-ssh", "--yes", "--json")
	if !json.Valid([]byte(stdout)) {
		t.Errorf("standard output is not JSON:\n%s", stdout)
	}
	for _, pattern := range []string{`Updating a in OpenBao\.\.\.\n.*Finished a after`, `Updating b in OpenBao\.\.\.\n.*Finished b after`, `s \(1 of 2\)\n.*s \(2 of 2\)\n`} {
		if !regexp.MustCompile("(?s)" + pattern).MatchString(stderr) {
			t.Errorf("%q does not match:\n%s", pattern, stderr)
		}
	}
}

func TestEmptyPlanListsHostsWithoutBootEnforcement(t *testing.T) {
	var plan strings.Builder
	printPlan(&plan, &planner.Diff{UnenforcedBoots: []string{"web3", "web4"}})
	const want = `nothing to do, but the boot policy is not in effect on web3, web4` + "\n"
	if plan.String() != want {
		t.Errorf("got %q, want %q", plan.String(), want)
	}
}
