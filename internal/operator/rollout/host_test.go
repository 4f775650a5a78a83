// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/signedboot"
	"funlab.casa/omen/internal/testutil/baostub"
	"funlab.casa/omen/internal/testutil/must"
)

// testRun applies one host's changes. It also acts as the [AgentRunner], and records the commands.
type testRun struct {
	*baostub.Stub
	applier *applier
	host    *fleet.Host
	diff    *planner.HostDiff
	all     *planner.Diff

	identity               remote.Identity
	joinedDocument         string
	stopped, alreadyJoined bool
	failures               map[string]error // keyed by command
	served                 []remote.InstalledCertificate
	commands               []string
}

func (r *testRun) record(command string) error {
	r.commands = append(r.commands, "["+command+"]")
	return r.failures[command]
}

func (r *testRun) fail(command string) { r.failures[command] = errors.New(command + " failed") }

func (*testRun) User(context.Context, string) string { return "root" }

func (r *testRun) Identify(context.Context, *fleet.Host) (*remote.Identity, error) {
	return &r.identity, r.record("identify")
}

func (r *testRun) SetEKCertificate(context.Context, *fleet.Host, []byte) error {
	return r.record("set-ek")
}

func (r *testRun) Join(_ context.Context, _ *fleet.Host, line []string) ([]remote.InstalledCertificate, bool, error) {
	return r.served, r.alreadyJoined, r.record(strings.Join(line, " "))
}

func (r *testRun) Renew(context.Context, *fleet.Host, ...string) error { return r.record("renew") }

func (r *testRun) Upgrade(_ context.Context, _ *fleet.Host, exact bool) (string, error) {
	if exact {
		return "", r.record("replace")
	}
	return "", r.record("upgrade")
}

func (r *testRun) StartAgent(context.Context, *fleet.Host) (bool, error) {
	return true, r.record("start")
}

func (r *testRun) IsAgentStopped(context.Context, *fleet.Host) (bool, error) {
	return r.stopped, r.failures["is-active"]
}

func (r *testRun) Report(context.Context, *fleet.Host) error { return r.record("report") }

const webTPM attest.TPMID = "sha256-aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"

const (
	webPath = "auth/tpm/host/web"
)

func mustParse(t *testing.T, hosts string) *fleet.Fleet {
	t.Helper()
	return must.Get(fleet.Parse("fleet.toml", []byte("server = \"https://bao.example.test:8200\"\n"+hosts)))(t)
}

// newTestRun returns a run in which the enrolled host "web" joins again.
func newTestRun(t *testing.T) *testRun {
	t.Helper()
	r := &testRun{Stub: baostub.Start(t), identity: remote.Identity{TPM: webTPM}, failures: map[string]error{}}
	file := mustParse(t, "[host.web]\nnginx = [\"web.test\"]\n")
	observed := planner.NewObserved(openbao.Fleet{Document: joindoc.Document{AuthPath: "auth/tpm", Role: "omen"}})
	observed.Hosts["web"] = openbao.Host{TPMIDs: []attest.TPMID{webTPM}, AKName: "00"}
	r.applier = &applier{Rollout: Rollout{Fleet: file, Runner: r, OnResult: func(*Result) {}}, observed: observed, joinCommand: []string{"join"}}
	r.host = file.Hosts[0]
	r.diff = &planner.HostDiff{
		Host: "web", SSH: "root@web", RunsJoin: true,
		Changes:       []openbao.Change{openbao.Write("grant", nil)},
		AfterJoin:     openbao.Write("joined", nil),
		AttestChanges: []openbao.Change{openbao.Write("attest", nil)},
	}
	r.all = &planner.Diff{Hosts: []*planner.HostDiff{r.diff}}
	return r
}

type hostCases map[string]struct {
	change         func(*testRun)
	want, unwanted string
}

// run applies the host's changes for each case. It checks the commands, the writes and the error.
func (cases hostCases) run(t *testing.T, common ...func(*testRun)) {
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			r := newTestRun(t)
			for _, change := range common {
				change(r)
			}
			if tc.change != nil {
				tc.change(r)
			}
			err := r.applier.applyHost(r.Client, r.diff, new(Result))
			baostub.CheckText(t, fmt.Sprintf("%s\n%s\n%v", strings.Join(r.commands, ""), r.Written(), err), tc.want, tc.unwanted)
		})
	}
}

func nameHost(r *testRun) { r.applier.Options.NamedHosts = []string{"web"} }

func TestApplyHostStopsAtFirstFailure(t *testing.T) {
	hostCases{
		"no failure":                     {nil, "PUT attest", "[upgrade]"},
		"identification fails":           {func(r *testRun) { r.fail("identify") }, "identify failed", "PUT"},
		"grant fails":                    {func(r *testRun) { r.Set("PUT grant", baostub.Broken()) }, "storage failed", "[join]"},
		"join fails":                     {func(r *testRun) { r.fail("join") }, "join failed", "PUT joined"},
		"no attestation after a failure": {func(r *testRun) { r.fail("join") }, "join failed", "PUT attest"},
		"no SSH":                         {func(r *testRun) { r.diff.SSH = "" }, "PUT grant", "["},
		"no join":                        {func(r *testRun) { r.diff.RunsJoin = false }, "[report]", "PUT joined"},
		"SSH is optional":                {func(r *testRun) { r.failures["identify"] = remote.ErrManualJoin }, "PUT joined", "[join]"},
		"SSH is required": {func(r *testRun) {
			r.failures["identify"] = remote.ErrManualJoin
			r.diff.SSHRequired = true
		}, "must join manually", "PUT"},
		"old role goes last":             {nil, "DELETE old-role", ""},
		"old role stays after a failure": {func(r *testRun) { r.fail("join") }, "join failed", "old-role"},
		"old role stays while in use": {func(r *testRun) {
			r.served = []remote.InstalledCertificate{{KeptReason: "presented"}, {UnverifiedReason: "other certificate"}}
		}, "PUT attest", "old-role"},
		"old role stays without SSH": {func(r *testRun) { r.failures["identify"] = remote.ErrManualJoin }, "PUT joined", "old-role"},
		"failed host gains no names": {func(r *testRun) {
			r.fail("identify")
			r.diff.Removals = []string{"apache"}
			r.diff.AddedNames = []planner.CertificateNames{{}}
		}, "identify failed", "PUT"},
	}.run(t, func(r *testRun) { r.diff.Retirements = []openbao.Change{openbao.Delete("old-role")} })
}

func TestApplyHostChecksTPM(t *testing.T) {
	hostCases{
		"enrolled with another TPM": {nil, "enrolled with a different one", "PUT"},
		"file lists this TPM":       {func(r *testRun) { r.host.TPM = "other" }, "[join]", ""},
		"file lists another TPM": {func(r *testRun) {
			clear(r.applier.observed.Hosts)
			r.host.TPM = webTPM
		}, "lists a different one", "PUT"},
		"TPM of another host": {func(r *testRun) { r.applier.observed.Hosts["db"] = openbao.Host{TPMIDs: []attest.TPMID{"other"}} }, "same TPM as host db", "PUT"},
		"renewal": {func(r *testRun) {
			r.diff.RunsJoin = false
			r.diff.Renewals = []string{"nginx"}
		}, "enrolled with a different one", "[join]"},
	}.run(t, func(r *testRun) { r.identity.TPM = "other" })
}

func TestApplyHostUpgradesBeforeJoining(t *testing.T) {
	hostCases{
		"upgrade":       {nil, "[upgrade][identify][join]", ""},
		"named host":    {nameHost, "[replace]", ""},
		"upgrade fails": {func(r *testRun) { r.fail("upgrade") }, "upgrade failed", "[identify]"},
		"no join":       {func(r *testRun) { r.diff.RunsJoin = false }, "[upgrade][report]", ""},
		"no agent":      {func(r *testRun) { r.failures["upgrade"] = remote.ErrNoAgent }, "[join]", ""},
		"no agent and no join": {func(r *testRun) {
			r.failures["upgrade"] = remote.ErrNoAgent
			r.diff.RunsJoin = false
		}, "PUT grant", "PUT attest"},
		"unreachable and no join": {func(r *testRun) {
			r.failures["upgrade"] = remote.ErrManualJoin
			r.diff.RunsJoin = false
		}, "PUT grant", "PUT joined"},
	}.run(t, func(r *testRun) { r.diff.Upgrade = &planner.Upgrade{To: "0.3.0"} })
}

func TestApplyHostStartsStoppedAgentOnlyIfNamed(t *testing.T) {
	hostCases{
		"stopped":         {nil, "[join --keep-stopped]", "[start]"},
		"running":         {func(r *testRun) { r.stopped = false }, "[join]", "[start]"},
		"named":           {nameHost, "[join][start]", ""},
		"never logged in": {func(r *testRun) { clear(r.applier.observed.Hosts) }, "[join]", ""},
		"unknown state":   {func(r *testRun) { r.fail("is-active") }, "is-active failed", "[join"},
		"join fails": {func(r *testRun) {
			nameHost(r)
			r.fail("join")
		}, "join failed", "[start]"},
		"join with the flag fails": {func(r *testRun) { r.fail("join --keep-stopped") }, "failed", "[join]"},
		"old agent":                {func(r *testRun) { r.failures["join --keep-stopped"] = remote.ErrUnknownFlag }, "[join]", ""},
		"old agent without profiles": {func(r *testRun) {
			r.failures["join --keep-stopped"] = remote.ErrUnknownFlag
			r.host.Programs = nil
		}, "<nil>", "[join]"},
		"old agent with settings": {func(r *testRun) {
			r.failures["join --keep-stopped"] = remote.ErrUnknownFlag
			r.host.Settings = mustParse(t, "[host.web]\nalarm.command = [\"/bin/true\"]\n").Hosts[0].Settings
		}, "too old", "[join]"},
	}.run(t, func(r *testRun) { r.stopped = true })
}

func TestApplyHostRenewsOnlyIfJoinDidNot(t *testing.T) {
	hostCases{
		"current agent":        {func(r *testRun) { clear(r.failures) }, "[join --renew=nginx]\n", ""},
		"join changed nothing": {nil, "[join][renew][join]", ""},
		"only a renewal":       {func(r *testRun) { r.diff.RunsJoin = false }, "[renew]", ""},
		"join renewed":         {func(r *testRun) { r.alreadyJoined = false }, "[join]", "[renew]"},
		"nothing to renew":     {func(r *testRun) { r.diff.Renewals = nil }, "[report]", "[renew]"},
		"join fails":           {func(r *testRun) { r.fail("join") }, "join failed", "[renew]"},
		"renewal fails":        {func(r *testRun) { r.fail("renew") }, "renew failed", "[renew][join]"},
		"join changed settings": {func(r *testRun) {
			r.alreadyJoined = false
			r.diff.JoinFlags = []string{planner.SettingsFlag}
		}, "[renew]", ""},
	}.run(t, func(r *testRun) {
		r.failures["join --renew=nginx"] = remote.ErrUnknownFlag
		r.failures["join --settings=- --renew=nginx"] = remote.ErrUnknownFlag
		r.alreadyJoined = true
		r.diff.Renewals = []string{"nginx"}
	})
}

func TestApplyHostWaitsForKeylimeServer(t *testing.T) {
	hostCases{
		"healthy server":   {func(r *testRun) { r.applier.failedServer = "" }, "[join]", ""},
		"no Keylime agent": {func(r *testRun) { r.host.PushAgent = false }, "[join]", ""},
		"join":             {func(r *testRun) { r.diff.AttestChanges = nil }, "depends on server", "PUT"},
		"attestation":      {func(r *testRun) { r.diff.RunsJoin = false }, "depends on server", "PUT"},
		"other changes": {func(r *testRun) {
			r.diff.RunsJoin = false
			r.diff.AttestChanges = nil
		}, "PUT grant", ""},
	}.run(t, func(r *testRun) {
		r.applier.failedServer = "server"
		r.host.PushAgent = true
	})
}

func TestEnrolUndoesOnlyUnusedAdmission(t *testing.T) {
	const approval = "PUT auth/tpm/approval/web"
	loggedIn := openbao.Host{AKName: "00"}
	hostCases{
		"logged in":      {func(r *testRun) { r.Set(webPath, loggedIn) }, "[join]\n", "DELETE"},
		"not logged in":  {nil, "DELETE auth/tpm/approval/web", "PUT joined"},
		"joined earlier": {nil, "[join --renew=nginx][start]", "tombstone"},
		"old agent":      {func(r *testRun) { r.failures["join --renew=nginx"] = remote.ErrUnknownFlag }, "[renew][join][start]", ""},
		"has logged in by itself": {func(r *testRun) {
			r.Set(webPath, loggedIn)
			r.alreadyJoined = true
		}, "[join --renew=nginx][start]", "DELETE"},
		"approved at once":  {func(r *testRun) { r.Set(approval, openbao.Fields{"approved": true}) }, "DELETE " + webPath, ""},
		"unreadable record": {func(r *testRun) { r.Set(webPath, baostub.Broken()) }, "[join]\n", "DELETE"},
		"only another host logged in": {func(r *testRun) {
			r.Set(webPath, baostub.Denied())
			r.Set("auth/tpm/hosts/detailed", baostub.Listing{"db": loggedIn, "web": openbao.Host{}})
		}, "DELETE", ""},
		"approval fails":         {func(r *testRun) { r.Set(approval, baostub.Broken()) }, "storage failed", "[join]"},
		"approval is denied":     {func(r *testRun) { r.Set(approval, baostub.Denied()) }, "PUT " + webPath, ""},
		"join fails":             {func(r *testRun) { r.fail("join") }, "DELETE", "renew"},
		"renewal fails":          {func(r *testRun) { r.fail("join --renew=nginx") }, "DELETE", "[start]"},
		"file lists the TPM":     {func(r *testRun) { r.host.TPM = webTPM }, "[join]", approval},
		"read error is reported": {func(r *testRun) { r.Set(webPath, baostub.Broken()) }, "storage failed", "has not logged in"},
		"role has no approvals": {func(r *testRun) {
			r.Set(approval, baostub.Failure{Status: http.StatusBadRequest, Message: "needs way_in=pending"})
		}, "PUT " + webPath, ""},
	}.run(t, func(r *testRun) {
		clear(r.applier.observed.Hosts)
		r.diff.New = true
	})
}

func TestApplyHostActivatesBootPolicy(t *testing.T) {
	pin := func(r *testRun) {
		r.applier.observed.Hosts["web"] = openbao.Host{TPMIDs: []attest.TPMID{webTPM}, PCRDigests: []string{"old"}}
	}
	hostCases{
		"pins the boot":  {nil, `"pcr_digests":["new"]`, "signed-boot"},
		"not planned":    {func(r *testRun) { r.diff.ActivatesBoot = false }, "PUT joined", "pcr_digests"},
		"pinned already": {pin, "PUT joined", "pcr_digests"},
		"new TPM": {func(r *testRun) {
			pin(r)
			r.diff.TPM = webTPM
		}, "pcr_digests", ""},
		"no login":    {func(r *testRun) { r.Set("auth/tpm/verdict/web", nil) }, "PUT joined", "pcr_digests"},
		"signed boot": {func(r *testRun) { r.host.Boot = fleet.BootSigned }, `"accept":"id"`, `"signers"`},
		"signed boot of a new host": {func(r *testRun) {
			r.host.Boot = fleet.BootSigned
			r.diff.New = true
			r.Set(webPath, openbao.Host{AKName: "00"})
		}, `"signers"`, ""},
	}.run(t, func(r *testRun) {
		r.host.Boot = fleet.BootEnforce
		r.diff.ActivatesBoot = true
		state := bootpolicy.State{Bank: "sha256", PCRs: []int{0}, PCRDigest: "new"}
		verdict := openbao.BootVerdict{Accepted: true, State: state, Signed: new(signedboot.Facts), SignedID: "id"}
		r.Set("auth/tpm/verdict/web", openbao.Fields{"roles": openbao.Fields{"another": openbao.Fields{}, "omen": verdict}})
	})
}

func TestRunGrantsNothingAfterEarlierStepFails(t *testing.T) {
	for failing, want := range map[string]string{"nothing": "<nil>", "release": "no names were granted", "migrate": "write migrate", "registrar": "2 of 2"} {
		r := newTestRun(t)
		r.applier.Fleet = mustParse(t, "[host.web]\nagent = [\"web.test\"]\n[host.server]\nregistrar = [\"server.test\"]\n")
		r.diff.SSH = ""
		r.diff.NameReleases = []openbao.Change{openbao.Write("release", nil)}
		r.all.ReportRuleChanges = map[string]openbao.Change{"web": openbao.Write("migrate", nil)}
		r.all.Hosts = append(r.all.Hosts, &planner.HostDiff{Host: "server", Changes: []openbao.Change{openbao.Write("registrar", nil)}})
		r.Set("PUT "+failing, baostub.Broken())
		baostub.CheckText(t, fmt.Sprint(r.applier.run(r.Client, r.all)), want, "")
		if strings.Contains(r.Written(), "PUT grant") != (failing == "nothing") {
			t.Errorf("%s fails, and the writes are:\n%s", failing, r.Written())
		}
	}
}
