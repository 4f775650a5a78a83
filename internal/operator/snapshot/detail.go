// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

// HostDetail holds everything that OpenBao stores about one host.
type HostDetail struct {
	Host
	Boots     []*openbao.BootVerdict `json:"boots"`
	Alarms    []openbao.Alarm        `json:"alarms"`
	NextSteps []string               `json:"next"` // the caller derives them from the findings
}

// DescribeHost reads the record, certificates, boot verdicts and alarms of one host. With
// alwaysSearch, it finds [Certificate.UninstalledSerial] even if no renewal has failed, as after a rollback.
// The cost of that search grows with the fleet.
func DescribeHost(bao *openbao.Client, name string, alwaysSearch bool) *HostDetail {
	h := RequireHost(bao, name)
	d := &HostDetail{Host: Host{Host: h}, Boots: bao.BootVerdicts(name), Alarms: bao.Alarms(h)}
	hosts := []*Host{&d.Host}
	selected := selectHosts(hosts)
	selected.alwaysSearch = alwaysSearch
	selected.loadCertificates(bao, hosts)
	AddAttestations(bao, hosts)
	return d
}

// RefusalHints returns the suggested actions for the rule that rejected the host's last login. For a
// refused boot, see [Host.AdviseOnBoot].
func (h *Host) RefusalHints(auth string) []string {
	switch attest.Rule(h.LastRefusal.Rule) {
	case attest.RuleClone:
		return []string{
			`if the TPM was cleared, the motherboard was repaired, or the virtual machine was reverted to a snapshot, see "Revert a VM snapshot or clear a TPM" in /usr/share/doc/omen/docs/hosts.md`,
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
			`if its TPM has no certificate, see "Add a host whose TPM has no EK certificate" in /usr/share/doc/omen/docs/tpms.md`}
	default:
		return []string{`for details, run "omen-agent status" on the host`}
	}
}
