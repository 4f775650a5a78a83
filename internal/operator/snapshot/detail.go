// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/termsafe"
)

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
	if len(d.Certificates) == 0 && !d.LastReport().HasPushAgent() { // a push agent needs no certificate
		return []string{noCertificateAdvice}
	}
	var steps []string
	for _, c := range d.Certificates {
		steps = fleet.Union(steps, d.certificateSteps(c)...)
	}
	return steps
}

func (d *HostDetail) certificateSteps(c *Certificate) (steps []string) {
	const notInUse = `to find out why an issued certificate is not in use, run "omen-agent status" on the host`
	for _, code := range d.Conditions(c, time.Now()) {
		switch code {
		case condition.Missing:
			return []string{fmt.Sprintf(`to find out why there is no certificate for %s, run "omen-agent status" on the host`, c.Name)}
		case condition.NotServed:
			steps = append(steps, notInUse)
		case condition.Stopped:
		default:
			steps = append(steps, `run "omen-agent renew" on the host`)
		}
	}
	if c.UninstalledSerial != "" {
		steps = append(steps, notInUse)
	}
	return steps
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
