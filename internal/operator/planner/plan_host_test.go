// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/x509util"
)

// planInput is the input of a plan for the host "a", which matches oneHostFile at first.
type planInput struct {
	*Observed
	Options
	file    string
	record  openbao.Host
	keylime keylimestate.Fleet
}

type planCases map[string]struct {
	lines          string // appended to the file
	change         func(*planInput)
	want, unwanted string
}

// run plans each case, after the common changes and the case's own change.
func (cases planCases) run(t *testing.T, common ...func(*planInput)) {
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			in := &planInput{Observed: newObservedWithServingHost(t), file: oneHostFile}
			in.record = in.Hosts["a"]
			delete(in.Hosts, "a")
			for _, change := range common {
				change(in)
			}
			if tc.change != nil {
				tc.change(in)
			}
			if in.record.Name != "" {
				in.Hosts["a"] = in.record
			}
			in.Keylime = keylimestatus.NewAttestations(&in.keylime)
			got := describeEffects(Compare(mustParse(t, in.file+tc.lines), in.Observed, in.Options))
			if !strings.Contains(got, tc.want) || tc.unwanted != "" && strings.Contains(got, tc.unwanted) {
				t.Errorf("want %q without %q, got:\n%s", tc.want, tc.unwanted, got)
			}
		})
	}
}

const noEffect = "no effect"

// describeEffects returns the error of a plan, or else its writes and its actions over SSH.
func describeEffects(diff *Diff, err error) string {
	if err != nil {
		return err.Error()
	}
	var lines []string
	for _, change := range diff.Changes() {
		lines = append(lines, change.String())
	}
	for _, d := range diff.SSHHosts() {
		lines = append(lines, fmt.Sprintf("ssh %s join=%t renew=%v remove=%v negate=%v upgrade=%t boot=%t required=%t",
			d.Host, d.RunsJoin, d.Renewals, d.Removals, d.NegatedArgs, d.Upgrade != nil, d.ActivatesBoot, d.SSHRequired))
	}
	return cmp.Or(strings.Join(lines, "\n"), noEffect)
}

func withPrune(in *planInput) { in.Prune = true }

func withHostNamed(in *planInput) { in.NamedHosts = []string{"a"} }

func withoutRecord(in *planInput) { in.record = openbao.Host{} }

func withManualConfig(in *planInput) { in.record.Report.Document = "" }

func withAll(changes ...func(*planInput)) func(*planInput) {
	return func(in *planInput) {
		for _, change := range changes {
			change(in)
		}
	}
}

const sameTPMLine = "tpm = \"" + tpmA + "\"\n"

func TestPlanConnectsOnlyWhereAllowed(t *testing.T) {
	quarantined := func(in *planInput) { in.record.State = "quarantined" }
	planCases{
		"upgrade":                               {"", nil, "ssh a join=false", ""},
		"same version":                          {"", func(in *planInput) { in.Options.Version = "0.3.0" }, noEffect, ""},
		"unknown version":                       {"", func(in *planInput) { in.record.Report.Version = "dev" }, noEffect, ""},
		"no report":                             {"", func(in *planInput) { in.record.Report = nil }, "upgrade=true", ""},
		"no SSH":                                {"", func(in *planInput) { in.NoSSH = true }, noEffect, ""},
		"quarantined":                           {"", quarantined, noEffect, ""},
		"quarantined and named":                 {"", withAll(quarantined, withHostNamed), "required=true", ""},
		"TPM ID":                                {sameTPMLine, nil, noEffect, ""},
		"TPM ID and SSH":                        {sameTPMLine + `ssh = "a"`, nil, "ssh a", ""},
		"TPM ID and SSH before the first login": {sameTPMLine + `ssh = "a"`, withoutRecord, "tpm_ids", "ssh a"},
		"new host":                              {"", withoutRecord, "required=true", "tpm_ids"},
		"new uncertified host":                  {fleet.UncertifiedTPMSetting(tpmA), withoutRecord, "required=false", ""},
		"manual configuration":                  {"trust = true", withAll(withManualConfig, withHostNamed), "join=false", ""},
		"new name in a manual configuration": {"", withAll(withManualConfig, withPrune, func(in *planInput) {
			in.file = strings.Replace(in.file, "a.test", "b.test", 1)
		}), "renew=[]", ""},
		"named":                        {"", withHostNamed, "join=true", "bao write"},
		"new host with leftover roles": {`apache = ["a.test"]`, withoutRecord, "required=true", ""},
		"new host with leftover names": {"", withAll(withoutRecord, func(in *planInput) { in.file = strings.Replace(in.file, "a.test", "b.test", 1) }), "renew=[]", ""},
		"unfinished join with drift":   {"trust = true", func(in *planInput) { in.Policies["a"] = joiningMarker + in.Policies["a"] }, "required=true", ""},
	}.run(t, func(in *planInput) { in.Version = "0.4.0" })
}

func TestPlanRemovesCertificatesOnlyWithPrune(t *testing.T) {
	operatorRole := func(in *planInput) { in.setRole("pki_int/roles/a.shop", openbao.Fields{"server_flag": true}) }
	planCases{
		"prune":                {"", withPrune, "remove=[shop]", ""},
		"no prune":             {"", withHostNamed, "remove=[]", ""},
		"revoked leftover":     {"", func(in *planInput) { in.RevokedCerts["02"] = true }, noEffect, ""},
		"manual configuration": {"", withAll(withPrune, withManualConfig), noEffect, ""},
		"role of the operator": {"", withAll(withPrune, operatorRole), noEffect, ""},
		"role in another mount": {"", withAll(withPrune, func(in *planInput) {
			in.setRole("other/roles/a.apache", openbao.Fields{"server_flag": true})
		}), "ssh a", "bao delete"},
		"rule for a role of another host": {"", withAll(withPrune, operatorRole, func(in *planInput) {
			in.Policies["a"] += pkiRoleRules("pki_int/roles/b.nginx")
		}), noEffect, ""},
	}.run(t, func(in *planInput) {
		in.record.Report.Certificates = append(in.record.Report.Certificates, report.Certificate{Name: "shop", Serial: "02", State: report.Served})
	})
}

func TestPlanWithdrawsSettingsOnlyOnRequest(t *testing.T) {
	planCases{
		"no request":           {"", nil, "negate=[]", ""},
		"prune":                {"", withPrune, "no-trust", "push-agent"},
		"manual configuration": {"", withAll(withPrune, withManualConfig), "negate=[]", ""},
		"trust is off":         {"trust = false", nil, "negate=[no-trust]", ""},
		"trust changes":        {`trust = "any name"`, withPrune, "quarantine]", "no-trust"},
		"quarantine is off":    {"auto_quarantine = false", nil, "quarantine]", "no-trust"},
		"push agent is off":    {"push_agent = false", nil, "negate=[no-keylime-push-agent]", ""},
		"pull agent":           {`agent = ["a.test"]`, nil, "negate=[no-keylime-push-agent]", ""},
	}.run(t, withHostNamed, func(in *planInput) {
		in.record.Report.SystemRoots = []string{"root"}
		in.record.Report.Quarantines = true
		in.record.Report.PushAgent = true
	})
}

func TestNewMachineInheritsNothing(t *testing.T) {
	newTPM := attest.TPMID(testTPMID("b"))
	planCases{
		"same machine":                   {`boot = "enforce"`, nil, "pcr_digests=previous", ""},
		"boot of the previous TPM":       {fmt.Sprintf("tpm = %q\nboot = \"enforce\"", newTPM), nil, "a/replace", "pcr_digests"},
		"boot of a removed host":         {sameTPMLine + `boot = "enforce"`, withoutRecord, "tpm_ids", "pcr_digests"},
		"policy of a removed host":       {sameTPMLine, withoutRecord, "omen-host-a", "secret/backup"},
		"signed boot without a record":   {`boot = "signed"`, withoutRecord, "boot=true", "signed-boot"},
		"signed boot with a new record":  {sameTPMLine + `boot = "signed"`, withoutRecord, "signed-boot", ""},
		"signed boot with an old plugin": {`boot = "signed"`, nil, "needs a newer plugin", ""},
		"no boot policy":                 {"", withoutRecord, "boot=false", ""},
		"signed boot needs a login":      {`boot = "signed"`, func(in *planInput) { in.record.HasBootSigners = new(true) }, "boot=true", "accept="},
	}.run(t, func(in *planInput) {
		in.Policies["a"] += formatRule("secret/backup", "read")
		in.LastBoots["a"] = &openbao.BootVerdict{State: bootpolicy.State{Bank: "sha256", PCRs: []int{0}, PCRDigest: "previous"}}
	})
}

func TestRenameDeletesOnlyRenamedHost(t *testing.T) {
	enrolNewName := func(in *planInput) { in.Hosts["b"] = openbao.Host{} }
	planCases{
		"rename":                  {"", nil, "host/a/rename to=b\nbao delete pki_int/roles/a.nginx\nbao delete sys/policies/acl/omen-host-a", "sign/a.nginx"},
		"both names are enrolled": {"", enrolNewName, "roles/b.nginx", "bao delete"},
		"interrupted":             {"", withAll(enrolNewName, withoutRecord), "bao delete pki_int/roles/a.nginx", "/rename"},
		"no policy":               {"", func(in *planInput) { clear(in.Policies) }, "/rename", "delete sys"},
		"leftover role of the new name": {"", func(in *planInput) {
			in.setRole("pki_int/roles/b.apache", openbao.Fields{"server_flag": true, "allowed_domains": []any{"old.test"}})
		}, "bao delete pki_int/roles/b.apache", ""},
		"secret may be lost": {`secrets = ["key"]`, nil, "cannot tell whether", ""},
		"secret was copied": {`secrets = ["key"]`, func(in *planInput) {
			in.SecretExists = map[string]bool{"hosts/a/key": true, "hosts/b/key": true}
		}, "/rename", ""},
		"same TPM":                 {sameTPMLine, nil, "/rename", "/replace"},
		"neither name is enrolled": {"", withoutRecord, "ssh b", "/rename"},
		"name in a role of the operator": {"", func(in *planInput) {
			in.setRole("pki_int/roles/a.shop", openbao.Fields{"server_flag": true, "allowed_domains": []any{"b.test"}})
		}, "/rename", "a.shop"},
	}.run(t, func(in *planInput) { in.file = serverLine + "[host.b]\nwas = \"a\"\nnginx = [\"b.test\"]\n" })
}

func TestRetiredRootIsTrustedAgainOnlyOnRequest(t *testing.T) {
	root := newTestRoot(t)
	joinedEarlier := func(in *planInput) { in.record.Report.Document = "earlier" }
	knownRoot := func(in *planInput) { in.KnownRoots = []string{"other"} }
	joinedWith := func(mount string) func(*planInput) {
		return func(in *planInput) { in.Documents["earlier"] = &joindoc.Document{PKI: joindoc.Mount{Path: mount}} }
	}
	planCases{
		"retired":                        {"", nil, noEffect, ""},
		"requested":                      {"", func(in *planInput) { in.TrustRoots = []string{report.Digest(root.Raw)} }, "join=true", ""},
		"unknown root is requested":      {"", func(in *planInput) { in.TrustRoots = []string{"typo"} }, "has no root with", ""},
		"host missed a rotation":         {"", withAll(joinedEarlier, knownRoot), "join=true", ""},
		"host has the current document":  {"", knownRoot, noEffect, ""},
		"host joined with this mount":    {"", withAll(joinedEarlier, joinedWith("pki_int")), noEffect, ""},
		"host joined with another mount": {"", withAll(joinedEarlier, joinedWith("old")), "join=true", ""},
		"host reports no roots":          {"", func(in *planInput) { in.record.Report.Roots = nil }, "join=true", ""},
		"only the system trust store":    {`trust = "any name"`, func(in *planInput) { in.file = serverLine + "[host.a]\n" }, "", "ssh a"},
		"requested although the report matches": {"", func(in *planInput) {
			in.NamedHosts = nil
			in.TrustRoots = []string{report.Digest(root.Raw)}
			in.record.Report.Roots = in.TrustRoots
		}, "join=true", ""},
	}.run(t, withHostNamed, func(in *planInput) {
		in.PKI.Root = x509util.EncodePEM(root)
		in.CAChains["pki_int"] = []*x509.Certificate{root}
		in.record.Report.Roots = []string{"other"}
	})
}

func TestPolicyIsDeletedOnlyIfHostNeedsNothing(t *testing.T) {
	const deletes, reports = "bao delete sys/policies/acl/omen-host-a", "host/a/report"
	unreported := func(in *planInput) { in.record.Report = nil }
	planCases{
		"needs nothing":     {"", unreported, deletes, ""},
		"sends reports":     {"", nil, reports, deletes},
		"trusts the root":   {"trust = true", unreported, reports, deletes},
		"runs a push agent": {"push_agent = true", unreported, reports, deletes},
		"name moves":        {"[host.b]\nnginx = [\"a.test\"]", unreported, "bao delete pki_int/roles/a.nginx", "bao patch"},
	}.run(t, withPrune, func(in *planInput) {
		in.file = serverLine + "[host.a]\n"
		in.NoSSH = true
	})
}
