// SPDX-License-Identifier: Apache-2.0

package health

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/wildcard"
)

// checkRoles checks the PKI role and the permissions for each certificate that a joined host
// reports.
func (c *checker) checkRoles(h *host) {
	c.checkPolicy(h)
	for _, reported := range h.Report.Certificates {
		cert := h.Certificate(reported.Name)
		if cert == nil {
			mount := planner.MountOf(h.joinDoc, reported.Name)
			if slices.Contains(c.Mounts, mount) { // checkIssuer reports a missing mount for the whole fleet
				c.add(Problem, StepSign, h.Name, "The PKI role %s/roles/%s.%s does not exist.", mount, h.Name, reported.Name).
					withHint(missingRoleHint(h.Name)).withCommand(runline.Apply())
			}
			continue
		}
		if c.isManaged(h, cert) {
			c.checkRole(h, cert)
		}
	}
}

// missingRoleHint also covers a prune that has deleted the role, and has kept the files of a running service.
func missingRoleHint(hostName string) string {
	return "If the certificate is no longer needed, add --prune to remove it from the host. " +
		`If a prune has kept its files, remove them from the service's configuration, and run "` + termsafe.Command("omen", "apply", "--prune", "--force", hostName) + `".`
}

// isManaged reports whether omen writes a certificate's PKI role. For any other role, agent.toml determines
// what the host requests.
func (c *checker) isManaged(h *host, cert *snapshot.Certificate) bool {
	if known, _ := program.CertificateByName(cert.Name); known.Keylime || program.IsBuiltIn(cert.Name) {
		return true
	}
	return c.isListed(h, cert) || planner.GrantsRole(h.policy, cert.Role)
}

// isListed reports whether the fleet file lists a certificate for the host.
func (c *checker) isListed(h *host, cert *snapshot.Certificate) bool {
	entry := c.File.Find(h.Name)
	return entry != nil && slices.ContainsFunc(entry.Certificates(), func(listed fleet.Certificate) bool { return listed.Name == cert.Name })
}

// repairRoleHint has a command only for omen's own role. Other clients may need the settings of any other role.
func repairRoleHint(role *pkirole.Role, fixes openbao.Fields) string {
	if role.IsFromOmen() {
		return "To repair the role: " + openbao.Patch(role.Path(), fixes).String()
	}
	return `For the settings that omen-agent needs, see "The host's PKI roles" in /usr/share/doc/omen/docs/plugin/pki-roles.md.`
}

func (c *checker) checkRole(h *host, cert *snapshot.Certificate) {
	role := cert.PKIRole
	if !slices.ContainsFunc(role.Domains, func(name string) bool { return !fleet.IsLoopback(name) }) {
		c.add(Problem, StepSign, h.Name, "The PKI role %s lists no name for the certificate.", role.Path()).withCommand(runline.Apply())
	}
	if len(lists.Filter(role.Domains, wildcard.Is)) > len(role.Wildcards()) {
		c.add(Problem, StepSign, h.Name, "The PKI role %s lists a wildcard, but its settings do not allow omen-agent to request it.", role.Path()).withCommand(runline.Apply())
	}
	if fixes := blockingFields(role, c.Time); len(fixes) > 0 {
		c.add(Problem, StepSign, h.Name, "The PKI role %s has settings that stop renewals: %s.", role.Path(), strings.Join(slices.Sorted(maps.Keys(fixes)), ", ")).
			withHint(repairRoleHint(role, fixes)).withCommand(runline.Read(role.Path()))
	}
	if ref, _ := role.Fields["issuer_ref"].(string); ref != "default" && ref != "" {
		c.add(NotChecked, StepSign, h.Name, "The PKI role %s does not use the default issuer, which is the only issuer that omen checks.", role.Path()).
			withHint("Its issuer_ref names the issuer.").withCommand(runline.Read(role.Path()))
	}
}

// nonTLSExtKeyUsages lists the non-TLS values of ext_key_usage that OpenBao supports. OpenBao
// ignores unknown values.
const nonTLSExtKeyUsages = "any codesigning emailprotection ipsecendsystem ipsectunnel ipsecuser timestamping ocspsigning " +
	"microsoftservergatedcrypto netscapeservergatedcrypto"

// blockingFields returns the fields of a PKI role that make OpenBao reject omen-agent's request, or
// make omen-agent reject the certificate. It maps each field to a value that works.
func blockingFields(r *pkirole.Role, now time.Time) openbao.Fields {
	fixes := openbao.Fields{}
	require := func(ok bool, field string, fix any) {
		if !ok {
			fixes[field] = fix
		}
	}
	// omen-agent requests exactly the listed names, and rejects a role that allows other names.
	require(r.AllowBareDomains, "allow_bare_domains", true)
	require(!r.AllowAnyName, "allow_any_name", false)
	require(!r.AllowSubdomains, "allow_subdomains", false)
	require(!r.DomainsTemplate, "allowed_domains_template", false)
	require(r.UseCSRCommonName, "use_csr_common_name", true)
	require(r.UseCSRSANs || len(r.Names()) == 1, "use_csr_sans", true)
	validations := lowerCaseItems(r.Fields["cn_validations"])
	require(slices.Contains(validations, "hostname") || slices.Contains(validations, "disabled"), "cn_validations", "hostname")

	require(r.AllowsP256(), "key_type", "ec")
	require(r.AllowsP256(), "key_bits", 256)
	keyUsages := lowerCaseItems(r.Fields["key_usage"])
	require(slices.Contains(keyUsages, "digitalsignature") && !slices.Contains(keyUsages, "certsign") && !slices.Contains(keyUsages, "crlsign"),
		"key_usage", "DigitalSignature")

	wanted, _ := program.CertificateByName(r.Program())
	extended := lowerCaseItems(r.Fields["ext_key_usage"])
	unwanted := strings.Fields(nonTLSExtKeyUsages)
	for usage, enabled := range map[string]bool{program.UsageServer: r.Server, program.UsageClient: r.Client} {
		if slices.Contains(wanted.Usages(), usage) {
			require(enabled || slices.Contains(extended, usage+"auth"), usage+"_flag", true)
		} else {
			require(!enabled, usage+"_flag", false)
			unwanted = append(unwanted, usage+"auth")
		}
	}
	require(r.Fields["code_signing_flag"] != true, "code_signing_flag", false)
	require(r.Fields["email_protection_flag"] != true, "email_protection_flag", false)
	require(len(lists.Subtract(extended, unwanted...)) == len(extended), "ext_key_usage", []string{})
	require(len(lowerCaseItems(r.Fields["ext_key_usage_oids"])) == 0, "ext_key_usage_oids", []string{})

	// maxBackdating is the extra validity that omen-agent tolerates beyond the requested lifetime.
	const maxBackdating = 5 * time.Minute
	require(time.Duration(r.NotBeforeDuration)*time.Second <= maxBackdating, "not_before_duration", 60)
	require(r.Fields["not_after"] == nil || r.Fields["not_after"] == "", "not_after", "")
	notBefore, _ := r.Fields["not_before"].(string)
	_, err := time.Parse(time.RFC3339, notBefore)
	require(notBefore == "" || err == nil, "not_before", "")
	bound, err := time.Parse(time.RFC3339, fmt.Sprint(r.Fields["not_after_bound"])) // the value may also be a keyword
	require(err != nil || bound.Sub(now) > r.MaxLifetime(), "not_after_bound", "forbid")
	tooShort := r.MaxTTL > 0 && time.Duration(r.MaxTTL)*time.Second <= time.Minute
	require(!tooShort, "ttl", "24h")
	require(!tooShort, "max_ttl", "24h")
	return fixes
}

// lowerCaseItems returns the items of a decoded JSON array as lowercase strings.
func lowerCaseItems(list any) (lower []string) {
	items, _ := list.([]any)
	for _, item := range items {
		lower = append(lower, strings.ToLower(fmt.Sprint(item)))
	}
	return lower
}
