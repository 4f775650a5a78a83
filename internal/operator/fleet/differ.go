// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/termsafe"
)

// host returns what would change for one host. An enrolled host keeps what its PKI roles allow.
// Those of a new host are written as if none existed.
func (c *comparison) host(h *Host) *Difference {
	record, enrolled := c.recordOf(h)
	d := &Difference{Host: h.Name, New: !enrolled, names: map[string][]string{}}
	if _, current := c.observed.Hosts[h.Name]; enrolled && !current {
		d.Was = h.Was
	}
	d.Again = record.Seen() && (c.getsMore(h, cmp.Or(d.Was, h.Name)) || replacesUncertified(h, record))
	c.replace(d, h, record)
	listed := c.wanted(d, h)
	keep := append(listed, c.unlisted(d, h, listed)...)
	c.grant(d, h)
	c.visit(d, h, record, c.lagOf(d, h, record))
	c.noteTrust(d, h, record.Reported())
	c.policy(d, h, keep)
	c.renameHost(d, h)
	switch {
	case enrolled:
		c.record(d, h, record)
	case h.TPM != "":
		d.TPM = h.TPM
		d.change(c.observed.Enrol(h.Name, h.TPM))
	case c.options.NoSSH:
		c.remark("%s has no TPM yet: run on it what %s prints", h.Name, joinLine(h.Words()))
	}
	c.uncertified(d, h, record)
	c.planAttestation(d, h, record)
	if d.Again && d.SSH == "" && !replacesUncertified(h, record) {
		c.remark("%s gets another program: run on it what %s prints", h.Name, joinLine(h.Words()))
	}
	return d
}

func (d *Difference) change(change openbao.Change) { d.Changes = append(d.Changes, change) }

// rename notes which names a certificate gains and loses.
func (d *Difference) rename(certificate string, before, after []string) {
	if len(before) > 0 && len(after) > 0 && !SameSet(before, after) {
		d.renamed = append(d.renamed, certificate)
	}
	if names := Minus(after, before...); len(names) > 0 {
		d.Gains = append(d.Gains, Names{certificate, names})
	}
	if names := Minus(before, after...); len(names) > 0 {
		d.Losses = append(d.Losses, Names{certificate, names})
	}
}

func (d *Difference) other(format string, args ...any) {
	d.Others = append(d.Others, fmt.Sprintf(format, args...))
}

func (c *comparison) remark(format string, args ...any) {
	c.diff.Remarks = append(c.diff.Remarks, fmt.Sprintf(format, args...))
}

// replace gives a host another board before it gets anything else.
func (c *comparison) replace(d *Difference, h *Host, record openbao.Host) {
	if !hasNewTPM(h, record) {
		return
	}
	d.TPM = h.TPM
	d.other("%s is banned", Short(record.TPMIDs[0]))
	d.change(openbao.Write(c.observed.hostPath(cmp.Or(d.Was, h.Name))+"/replace", map[string]any{"tpm_ids": string(h.TPM)}))
}

// hasNewTPM reports whether the file gives an enrolled host a TPM that its record does not list.
func hasNewTPM(h *Host, record openbao.Host) bool {
	return h.TPM != "" && len(record.TPMIDs) > 0 && !slices.Contains(record.TPMIDs, h.TPM)
}

// wanted writes the PKI roles that the file asks for, and returns their paths.
func (c *comparison) wanted(d *Difference, h *Host) (paths []string) {
	for _, cert := range c.certificates(h) {
		path := c.observed.rolePath(cert)
		paths = append(paths, path)
		role := c.observed.Roles[path]
		if d.names[cert.Name] = cert.Names; role == nil {
			d.rename(cert.Name, c.earlierNames(d, cert), cert.Names)
			d.change(openbao.Write(path, cert.Fields()))
			continue
		}
		left, fields := c.free(d, cert.Certificate, role)
		cert.Names = append(cert.Names, c.keeps(d, cert.Name, Minus(left, cert.Names...))...)
		d.names[cert.Name] = cert.Names
		d.rename(cert.Name, role.Names(), cert.Names)
		c.patch(d, cert, path, fields)
	}
	return paths
}

// keeps returns the unlisted names that a host keeps: all, unless it is new or they are pruned.
func (c *comparison) keeps(d *Difference, certificate string, names []string) []string {
	if len(names) == 0 || d.New || d.Was != "" || c.options.Prune {
		return nil
	}
	c.remark("%s may still have %s for %s: omen apply --prune removes it", d.Host, strings.Join(names, ", "), certificate)
	return names
}

// free removes the names that go to another host from a role. It returns the names and the fields
// that the role has then.
func (c *comparison) free(d *Difference, cert program.Certificate, role *pkirole.Role) ([]string, openbao.Fields) {
	fields := maps.Clone(role.Fields)
	left := slices.DeleteFunc(role.Names(), func(name string) bool {
		return slices.ContainsFunc(Claims(cert.Usages(), []string{name}), func(claim Claim) bool {
			return c.gets[claim] != nil && c.gets[claim].Name != d.Host
		})
	})
	if len(left) < len(role.Names()) {
		d.Frees = append(d.Frees, openbao.Patch(role.Path(), nameFields(left)))
		maps.Copy(fields, nameFields(left))
	}
	return left, fields
}

// same reports whether a field of a PKI role has the wanted value. Numbers come as json.Number.
func same(want, got any) bool {
	list, isList := want.([]string)
	if items, decoded := got.([]any); isList && (decoded || got == nil) {
		return len(list) == len(items) && !slices.ContainsFunc(list, func(item string) bool { return !slices.Contains(items, any(item)) })
	}
	return fmt.Sprint(want) == fmt.Sprint(got)
}

// patch sets the fields of a PKI role that are not as they should be. All others stay,
// those of later versions of OpenBao among them.
func (c *comparison) patch(d *Difference, cert Certificate, path string, role map[string]any) {
	data, wanted := map[string]any{}, cert.Fields()
	for _, field := range slices.Sorted(maps.Keys(wanted)) {
		if same(wanted[field], role[field]) {
			continue
		}
		data[field] = wanted[field]
		switch field {
		case "allowed_domains", "allowed_ip_sans_cidr", "allow_ip_sans", "max_ttl", pkirole.TTLMarker:
		case "ttl":
			d.other("certificates for %s are valid for %s", cert.Name, Lifetime(cert.TTL))
		default:
			d.other("%s for %s changes to %v", field, cert.Name, wanted[field])
		}
	}
	switch {
	case len(data) == 1 && data[pkirole.TTLMarker] != nil:
		c.diff.Markers[d.Host] = append(c.diff.Markers[d.Host], openbao.Patch(path, data))
	case len(data) > 0:
		d.change(openbao.Patch(path, data))
	}
}

// Lifetime formats a duration without trailing zeros: 24h.
func Lifetime(ttl time.Duration) string {
	text := ttl.String()
	for _, zero := range []string{"m0s", "h0m"} {
		if strings.HasSuffix(text, zero) {
			text = text[:len(text)-2]
		}
	}
	return text
}

// unlisted handles the PKI roles of programs that the file does not give the host. It deletes
// those that keep no name, and returns the paths of the others.
func (c *comparison) unlisted(d *Difference, h *Host, listed []string) (keep []string) {
	for _, path := range slices.Sorted(slices.Values(Minus(c.roles[h.Name], listed...))) {
		cert, _ := c.certificate(path)
		role, frees := c.observed.Roles[path], len(d.Frees)
		left, _ := c.free(d, cert, role)
		left = c.keeps(d, cert.Name, left)
		switch d.rename(cert.Name, role.Names(), left); {
		case len(left) > 0:
			keep, d.names[cert.Name] = append(keep, path), left
		case len(d.Frees) > frees:
			d.Frees[frees] = openbao.Delete(path)
		default:
			d.change(openbao.Delete(path))
		}
	}
	return keep
}

// getsMore reports whether the host may have no certificate yet of one of its programs, while it has
// those of others: one that was set up without omen has none. The name is that of its record.
func (c *comparison) getsMore(h *Host, name string) bool {
	return len(c.roles[name]) > 0 && slices.ContainsFunc(h.Certificates(), func(cert Certificate) bool {
		cert.Host = name
		return c.observed.Roles[c.observed.rolePath(cert)] == nil
	})
}

// joinLine is the command that prints the line by which a host joins.
func joinLine(words []string) string {
	return termsafe.Command(append([]string{"omen", "join-line"}, words...)...)
}

// record corrects the record of an enrolled host.
func (c *comparison) record(d *Difference, h *Host, record openbao.Host) {
	data, role := openbao.Fields{}, c.observed.Role
	if !slices.Contains(record.Roles, role) {
		data["roles"] = Union(record.Roles, role)
		d.other("may log in with role %s", role)
	}
	switch booted := c.observed.Booted[h.Name]; {
	case h.Boot == BootWatch && len(record.PCRDigests) > 0:
		data["pcr_digests"] = []string{}
		d.other("is accepted with any boot state; changes are recorded")
	case h.Boot != BootEnforce || len(record.PCRDigests) > 0:
	case booted != nil && booted.Unmeasured() != "":
		c.remark("boot state of %s cannot be enforced: %s", h.Name, booted.Unmeasured())
	case booted != nil && booted.PCRDigest != "":
		data["pcr_digests"] = []string{booted.PCRDigest}
		d.other("is refused if its boot state changes")
	case record.Seen():
		c.remark("boot state of %s is not checked: role %s has no check enabled. Run %s, then omen apply after the next login of the host",
			h.Name, role, termsafe.Command("bao", "write", c.observed.AuthPath+"/role/"+role, "secure_boot=monitor"))
	default:
		c.remark("boot state of %s will be enforced by the next omen apply after its first login", h.Name)
	}
	if len(data) > 0 {
		d.change(openbao.Write(c.observed.hostPath(h.Name), data))
	}
}
