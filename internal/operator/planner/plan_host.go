// SPDX-License-Identifier: Apache-2.0

package planner

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// planHost returns the changes for one host. Without pruning, an enrolled host keeps the names that
// its PKI roles already allow. A new host inherits nothing from PKI roles that exist under its
// name.
func (c *comparison) planHost(h *fleet.Host) *HostDiff {
	record, enrolled := c.observed.RecordOf(h)
	d := &HostDiff{Host: h.Name, New: !enrolled, certificateNames: map[string][]string{}, successors: map[string]string{}}
	if _, hasCurrentName := c.observed.Hosts[h.Name]; enrolled && !hasCurrentName {
		d.PreviousName = h.PreviousName
	}
	d.Rejoin = record.HasLoggedIn() && (c.gainsProgram(h, cmp.Or(d.PreviousName, h.Name)) || switchesToUncertifiedTPM(h, record))
	c.planTPMReplacement(d, h, record)
	listedRoles := c.planListedRoles(d, h)
	keptRoles := append(listedRoles, c.planUnlistedRoles(d, h, listedRoles)...)
	c.checkWildcardSupport(d, h, record)
	c.planGrants(d, h)
	c.withdrawGrants(d)
	c.planHandovers(d, record.LastReport())
	boot := c.newBootPlan(d, h, record)
	d.needsLogin = h.Boot == fleet.BootSigned && boot.NeedsLogin && record.Report != nil // older agents log in only to renew
	c.planSSH(d, h, record, c.collectDrift(d, h, record))
	c.planSettings(d, h, record.LastReport())
	c.warnAboutHooks(d, h, record.LastReport())
	c.describeServices(d, h, record)
	c.explainCustomProfiles(d, h)
	c.describeNewTrust(d, h, record.LastReport())
	c.planPolicy(d, h, keptRoles)
	c.planRename(d, h)
	switch {
	case enrolled:
		c.planHostRecord(d, h, record)
	case h.TPM != "":
		d.TPM = h.TPM
		d.addChange(c.observed.Enrol(h.Name, h.TPM))
	case c.forbidsSSH(h):
		c.warnf("%s has no TPM ID yet and must join: %s", h.Name, joinHint(h.JoinArgs()))
	}
	c.addBootPlan(d, h, record, boot)
	c.planUncertifiedTPM(d, h, record)
	c.planAttestation(d, h, record)
	c.planRequirement(d, h, record)
	if d.Rejoin && d.SSH == "" && !switchesToUncertifiedTPM(h, record) {
		c.warnf("%s has a new profile and must join again: %s", h.Name, joinHint(h.JoinArgs()))
	}
	return d
}

func (d *HostDiff) addChange(change openbao.Change) { d.Changes = append(d.Changes, change) }

// recordNameChanges records which names are added to and removed from a certificate.
func (d *HostDiff) recordNameChanges(certificate string, before, after []string) {
	if len(before) > 0 && len(after) > 0 && !lists.SameSet(before, after) {
		d.certsWithChangedNames = append(d.certsWithChangedNames, certificate)
	}
	if names := lists.Subtract(after, before...); len(names) > 0 {
		d.AddedNames = append(d.AddedNames, CertificateNames{certificate, names})
	}
	if names := lists.Subtract(before, after...); len(names) > 0 {
		d.RemovedNames = append(d.RemovedNames, CertificateNames{certificate, names})
	}
}

func (d *HostDiff) addDetail(format string, args ...any) {
	d.Details = append(d.Details, fmt.Sprintf(format, args...))
}

func (c *comparison) warnf(format string, args ...any) {
	c.diff.Warnings = append(c.diff.Warnings, fmt.Sprintf(format, args...))
}

// warnAboutAccess notes a permission that a host keeps, although the file does not grant it.
func (c *comparison) warnAboutAccess(d *HostDiff, format string, args ...any) {
	c.diff.ExtraAccess = append(c.diff.ExtraAccess, d.Host)
	c.warnf("%s %s", d.Host, fmt.Sprintf(format, args...))
}

// planTPMReplacement replaces the host's TPM if the file specifies a new one. It must be the host's
// first change, so that the old TPM receives no new permissions.
func (c *comparison) planTPMReplacement(d *HostDiff, h *fleet.Host, record openbao.Host) {
	if !hasNewTPM(h, record) {
		return
	}
	d.TPM = h.TPM
	d.addDetail("ban the previous TPM %s", ShortTPMID(record.TPMIDs[0]))
	d.addChange(openbao.Write(c.observed.hostPath(cmp.Or(d.PreviousName, h.Name))+"/replace", map[string]any{"tpm_ids": string(h.TPM)}))
}

// hasNewTPM reports whether the host is enrolled and the file assigns it a TPM that is not in its
// record.
func hasNewTPM(h *fleet.Host, record openbao.Host) bool {
	return h.TPM != "" && len(record.TPMIDs) > 0 && !slices.Contains(record.TPMIDs, h.TPM)
}

// planListedRoles creates or updates the PKI roles that the file lists for the host, and returns
// their paths.
func (c *comparison) planListedRoles(d *HostDiff, h *fleet.Host) (paths []string) {
	for _, cert := range c.desiredCertificates(h) {
		path := c.observed.rolePath(cert)
		paths = append(paths, path)
		role := c.observed.Roles[path]
		d.certificateNames[cert.Name] = cert.Names
		if role == nil {
			d.recordNameChanges(cert.Name, c.previousNames(d, cert), cert.Names)
			d.addChange(openbao.Write(path, cert.RoleFields()))
			continue
		}
		remaining, fields := c.releaseNames(d, cert.Certificate, role)
		c.warnAboutMovedNames(h, cert, remaining)
		cert.Names = append(cert.Names, c.retainedNames(d, cert.Name, lists.Subtract(remaining, cert.Names...))...)
		cert.Names = c.planCommonName(d, cert, role.Names())
		maps.Copy(fields, d.withdrawNames(role, remaining, cert.Names))
		if commonNameOf(lists.Subtract(remaining, lists.Subtract(remaining, cert.Names...)...)) != commonNameOf(cert.Names) {
			delete(fields, "allowed_domains") // planRolePatch ignores the order of a list
		}
		d.certificateNames[cert.Name] = cert.Names
		d.recordNameChanges(cert.Name, role.Names(), cert.Names)
		c.planRolePatch(d, cert, path, fields)
	}
	return paths
}

// retainedNames returns the names that a host keeps although the file no longer lists them, and
// warns about them. A host keeps no such names if it is new or renamed, or if pruning is enabled.
func (c *comparison) retainedNames(d *HostDiff, certificate string, names []string) []string {
	if len(names) == 0 || d.New || d.PreviousName != "" || c.options.Prune {
		return nil
	}
	c.warnAboutAccess(d, `can still request %s for %s. To remove that, run "omen apply --prune"`, strings.Join(names, ", "), certificate)
	return names
}

// releaseNames plans to remove from role the names that the file assigns to another host, and
// wildcards that cover such names. It returns the role's remaining names and its fields after that change.
func (c *comparison) releaseNames(d *HostDiff, cert program.Certificate, role *pkirole.Role) ([]string, openbao.Fields) {
	fields := maps.Clone(role.Fields)
	remaining := slices.DeleteFunc(role.Names(), func(name string) bool {
		return c.mustGiveUpWildcard(d.Host, role, name) || slices.ContainsFunc(fleet.Claims(cert.Usages(), []string{name}), func(claim fleet.Claim) bool {
			return c.claimOwners[claim] != nil && c.claimOwners[claim].Name != d.Host
		})
	})
	if len(remaining) < len(role.Names()) {
		d.NameReleases = append(d.NameReleases, openbao.Patch(role.Path(), fleet.NameFields(remaining)))
		d.Withdrawn = append(d.Withdrawn, describeLostNames(role, lists.Subtract(role.Names(), remaining...))...)
		maps.Copy(fields, fleet.NameFields(remaining))
	}
	return remaining, fields
}

// fieldEquals reports whether a PKI role field has the desired value. It ignores the order of a
// list decoded from JSON, and compares other values as strings because OpenBao's client returns
// numbers as json.Number.
func fieldEquals(want, got any) bool {
	list, isList := want.([]string)
	if items, decoded := got.([]any); isList && (decoded || got == nil) {
		return len(list) == len(items) && !slices.ContainsFunc(list, func(item string) bool { return !slices.Contains(items, any(item)) })
	}
	return fmt.Sprint(want) == fmt.Sprint(got)
}

// planRolePatch patches the fields of a PKI role that differ from their desired values. It leaves
// all other fields unchanged, including any that later versions of OpenBao add.
func (c *comparison) planRolePatch(d *HostDiff, cert fleet.Certificate, path string, role map[string]any) {
	data := map[string]any{}
	desired := cert.RoleFields()
	for _, field := range slices.Sorted(maps.Keys(desired)) {
		if fieldEquals(desired[field], role[field]) {
			continue
		}
		data[field] = desired[field]
		switch field {
		case "allowed_domains", "allowed_ip_sans_cidr", "allow_ip_sans", "max_ttl", pkirole.TTLMarker:
		case "ttl":
			d.addDetail("%s: set the certificate lifetime to %s", cert.Name, fleet.FormatLifetime(cert.TTL))
		default:
			d.addDetail("%s: set %s to %v in the PKI role", cert.Name, field, desired[field])
		}
	}
	switch {
	case len(data) == 1 && data[pkirole.TTLMarker] != nil:
		c.diff.TTLMarkerChanges[d.Host] = append(c.diff.TTLMarkerChanges[d.Host], openbao.Patch(path, data))
	case len(data) > 0:
		d.addChange(openbao.Patch(path, data))
	}
}

// planUnlistedRoles handles the managed PKI roles of programs that the file no longer lists for the
// host. It deletes the roles that retain no name, and returns the paths of the others.
func (c *comparison) planUnlistedRoles(d *HostDiff, h *fleet.Host, listedRoles []string) (keptRoles []string) {
	for _, path := range slices.Sorted(slices.Values(lists.Subtract(c.managedRoles[h.Name], listedRoles...))) {
		cert, _ := c.managedCertificate(path)
		role := c.observed.Roles[path]
		releaseCount := len(d.NameReleases)
		allowed, _ := c.releaseNames(d, cert, role)
		remaining := c.retainedNames(d, cert.Name, allowed)
		successor, isRenamed := c.successorOf(h, cert, allowed)
		if isRenamed && c.isBeingAdded(h, successor) {
			d.Successors = lists.Union(d.Successors, successor.Name)
		}
		d.recordNameChanges(cert.Name, role.Names(), remaining)
		switch {
		case len(remaining) > 0:
			keptRoles = append(keptRoles, path)
			d.certificateNames[cert.Name] = remaining
		case isRenamed:
			d.withdrawNames(role, allowed, successor.Names)
			d.successors[cert.Name] = successor.Name
			d.replacedRoles = append(d.replacedRoles, path)
			d.addDetail("%s: keep its PKI role until the host uses %s", cert.Name, successor.Name)
		case len(d.NameReleases) > releaseCount:
			d.NameReleases[releaseCount] = openbao.Delete(path)
			d.Withdrawn = append(d.Withdrawn, describeLostNames(role, allowed)...)
		default:
			d.withdraw(openbao.Delete(path), describeLostNames(role, allowed)...)
		}
	}
	return keptRoles
}

// gainsProgram reports whether the file adds a program to a host, which means that one of the
// host's certificates has no PKI role yet. It returns false for a host without any managed role,
// such as a host that was set up manually. The name argument is the host's current name in OpenBao.
func (c *comparison) gainsProgram(h *fleet.Host, name string) bool {
	return len(c.managedRoles[name]) > 0 && slices.ContainsFunc(h.Certificates(), func(cert fleet.Certificate) bool {
		cert.Host = name
		return c.observed.Roles[c.observed.rolePath(cert)] == nil
	})
}

// joinHint explains how to join a host with the given arguments without SSH.
func joinHint(args []string) string {
	return `run "` + termsafe.Command(append([]string{"omen", "join-command"}, args...)...) + `" here, then run its output on the host`
}

// planHostRecord updates the auth roles in an enrolled host's record.
func (c *comparison) planHostRecord(d *HostDiff, h *fleet.Host, record openbao.Host) {
	if others := lists.Subtract(record.Roles, c.observed.Role); len(others) > 0 {
		c.warnAboutAccess(d, "can also log in with the role %s, which stays unchanged", strings.Join(others, ", "))
	}
	if role := c.observed.Role; !slices.Contains(record.Roles, role) {
		d.addDetail("allow logins with the role %s", role)
		d.addChange(openbao.Write(c.observed.hostPath(h.Name), openbao.Fields{"roles": lists.Union(record.Roles, role)}))
	}
}
