// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// Host is a host record together with the host's certificates.
type Host struct {
	openbao.Host
	Certificates []*Certificate `json:"certificates,omitempty"` // set by [LoadCertificates]
	Problems     []string       `json:"problems,omitempty"`     // set only for "omen hosts --problems"

	// Keylime is set by [AddAttestations]. It is nil for a host without a Keylime agent.
	Keylime *fleet.Attestation `json:"keylime,omitempty"`

	secureBoot string // set by [LoadSecureBoot]
}

func HostNotFound(names ...string) error {
	return errhint.Errorf(`run "omen hosts" to list the hosts`, "host %s does not exist", strings.Join(names, ", "))
}

// ExpandPatterns replaces each glob pattern in args with the names of the matching hosts. As in a
// shell, a pattern without a match is kept unchanged.
//
// If the token may not list hosts and there are several arguments, the patterns are also kept
// unchanged. That way, an operator can still quarantine the explicitly named hosts in an emergency.
func ExpandPatterns(bao *openbao.Client, args []string) (names []string) {
	for _, arg := range args {
		var hosts []*Host
		if isPattern(arg) {
			child := bao.Child()
			hosts = Hosts(child, HostQuery{Names: []string{arg}})
			if len(args) == 1 || !openbao.IsDenied(child.Err()) {
				bao.Fail(child.Err())
			}
		}
		for _, h := range hosts {
			names = fleet.Union(names, h.Name)
		}
		if len(hosts) == 0 {
			names = fleet.Union(names, arg)
		}
	}
	return names
}

func isPattern(arg string) bool { return strings.ContainsAny(arg, "*?[") }

// CheckPatternExpanded returns an error if name is a glob pattern that could not be expanded because the
// token may not list hosts. Reporting that the pattern matches no host would be misleading.
func CheckPatternExpanded(bao *openbao.Client, name string) error {
	if !isPattern(name) {
		return nil
	}
	child := bao.Child()
	child.Hosts()
	return child.Err()
}

// RequireHost reads a host record. It records an error if the host does not exist.
func RequireHost(bao *openbao.Client, name string) openbao.Host {
	h := bao.Host(name)
	if h.State == "" {
		bao.Fail(HostNotFound(name))
	}
	return h
}

// HostQuery selects hosts. The zero value selects all hosts.
type HostQuery struct {
	Names     []string      // glob patterns for the host name
	States    []string      // the host must be in one of these states
	UnseenFor time.Duration // minimum time since the last login
}

// Hosts returns the hosts that match a query, sorted by name.
func Hosts(bao *openbao.Client, q HostQuery) []*Host {
	for _, pattern := range q.Names {
		_, err := path.Match(pattern, "")
		bao.WithErrorPrefix(fmt.Sprintf("invalid pattern %q", pattern)).Fail(err)
	}
	hosts := []*Host{}
	for _, h := range bao.Hosts() {
		if q.matches(h) {
			hosts = append(hosts, &Host{Host: h})
		}
	}
	return hosts
}

func (q HostQuery) matches(h openbao.Host) bool {
	matchesName := func(pattern string) bool {
		ok, _ := path.Match(pattern, h.Name) // Hosts has already validated the pattern
		return ok
	}
	return (len(q.Names) == 0 || slices.ContainsFunc(q.Names, matchesName)) &&
		(len(q.States) == 0 || slices.Contains(q.States, h.State)) &&
		(q.UnseenFor == 0 || time.Since(cmp.Or(h.LastSeen, h.Enrolled)) >= q.UnseenFor)
}

// HostDetail holds everything that OpenBao stores about one host.
type HostDetail struct {
	Host
	Boots     []*openbao.BootVerdict `json:"boots"`
	Alarms    []openbao.Alarm        `json:"alarms"`
	NextSteps []string               `json:"next"` // suggested actions for the operator

	keylimeManaged bool // whether Omen manages the host's Keylime agent
}

// DescribeHost reads the record, certificates, boot verdicts and alarms of one host.
func DescribeHost(bao *openbao.Client, name string) *HostDetail {
	h := RequireHost(bao, name)
	d := &HostDetail{Host: Host{Host: h}, Boots: bao.BootVerdicts(name), Alarms: bao.Alarms(h)}
	LoadCertificates(bao, []*Host{&d.Host})
	attestations := AddAttestations(bao, []*Host{&d.Host})
	d.keylimeManaged = attestations != nil && attestations.Record(name).Settings != nil
	d.NextSteps = d.suggestNextSteps(bao.AuthPath)
	if err := bao.CheckPKI(); err != nil {
		d.NextSteps = slices.DeleteFunc(d.NextSteps, func(advice string) bool { return advice == noCertificateAdvice })
		d.NextSteps = append(d.NextSteps, "some certificates may be missing from this list: "+err.Error())
	}
	return d
}

const noCertificateAdvice = `the host is not allowed any certificate. Add a profile to it in fleet.toml, then run "omen apply"`

// suggestNextSteps returns the suggested actions for the host's most pressing problem, or nil if it
// has no problem.
func (d *HostDetail) suggestNextSteps(auth string) []string {
	switch state := condition.OfRecord(d.Host.Host); {
	case state == condition.Blocked && d.keylimeManaged && d.Keylime.State == keylimestate.Failing:
		return []string{"repair and reboot the host", "then enable it, which also adds its Keylime agent to the verifier again: " + termsafe.Command("omen", "enable", d.Name)}
	case state == condition.Blocked && d.StateChange != nil && d.StateChange.Reason != "":
		return []string{"repair the host, and check that Keylime attests it. If it still fails attestation, it will be quarantined again", "then enable it: " + termsafe.Command("omen", "enable", d.Name)}
	case state == condition.Blocked:
		return []string{"to let the host log in again: " + termsafe.Command("omen", "enable", d.Name), "to remove it permanently: " + termsafe.Command("omen", "remove", d.Name)}
	case len(d.Roles) == 0:
		return []string{"the host needs a role to log in. Assign one: " + termsafe.Command("bao", "write", auth+"/host/"+d.Name, "roles=ROLE")}
	case d.LastRefusal != nil:
		return d.RefusalHints(auth, d.Boots)
	case state == condition.NeverLoggedIn:
		return []string{`run "omen-agent renew" on the host`, "if its TPM was replaced: " + termsafe.Command("omen", "replace-tpm", d.Name, "TPM_ID")}
	}
	if c := d.FirstToExpire(); c == nil {
		if d.LastReport().HasPushAgent() { // a push agent needs no certificate
			return nil
		}
		return []string{noCertificateAdvice}
	} else if !c.MayBeValid() {
		return []string{fmt.Sprintf(`to find out why there is no certificate for %s, run "omen-agent status" on the host`, c.Name)}
	}
	if slices.ContainsFunc(d.Certificates, func(c *Certificate) bool { return c.State == report.NotServed || c.UninstalledSerial != "" }) {
		return []string{`to find out why an issued certificate is not in use, run "omen-agent status" on the host`}
	}
	return nil
}

// RefusalHints returns the suggested actions for the rule that rejected the host's last login.
func (h *Host) RefusalHints(auth string, boots []*openbao.BootVerdict) []string {
	if h.HasBootAdvice() {
		return h.bootHints(auth, boots)
	}
	switch attest.Rule(h.LastRefusal.Rule) {
	case attest.RuleClone:
		return []string{
			"if the TPM was cleared, the motherboard was repaired, or the virtual machine was reverted to a snapshot: " + termsafe.Command("bao", "write", "-force", auth+"/host/"+h.Name+"/accept-reset"),
			"otherwise, two machines are using the same TPM ID. Quarantine the host: " + termsafe.Command("omen", "quarantine", h.Name, "--revoke"),
		}
	case attest.RuleTPMTaken:
		return []string{
			"the refusal names another ID of the same TPM. If that ID belongs to a host that you no longer need, remove the host: " + termsafe.Command("omen", "remove", "HOST"),
			"if that ID is banned and you want to use the machine again, lift the ban: " + termsafe.Command("omen", "unban", "TPM_ID"),
		}
	case attest.RuleEKCertificate:
		role := "ROLE"
		if len(h.Roles) > 0 {
			role = h.Roles[0]
		}
		return []string{"check which TPMs are trusted: " + termsafe.Command("bao", "read", auth+"/config") + ", and ek_classes in " + termsafe.Command("bao", "read", auth+"/role/"+role),
			"if its TPM has no certificate: " + termsafe.Command("bao", "write", auth+"/host/"+h.Name, "allow_uncertified_ek=true")}
	default:
		return []string{`for details, run "omen-agent status" on the host`}
	}
}
