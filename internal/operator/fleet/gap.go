// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"crypto/x509"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/termsafe"
)

// Gap is something in which a host is not as the file says, by its record or its own report.
type Gap struct {
	Host    string `json:"host"`
	Problem string `json:"problem"`
	Remedy  string `json:"remedy"`
	Differs bool   `json:"differs"` // it has other programs, names, addresses or CAs than the file

	Join []string `json:"-"` // the programs of the join line, if that is the remedy

	// NeedsRoot is set if only [Options.TrustRoots] can close the gap.
	NeedsRoot bool `json:"-"`

	unrecorded bool // the host has a certificate that OpenBao does not know
}

// lag collects the gaps of one host, and what would close them.
type lag struct {
	*comparison
	host   *Host
	words  []string // of its join line
	joins  bool     // it has to join again
	renews []string // certificates that differ from their roles

	needsRoot bool // it must be left alone until the operator names the root that it has retired
}

// lagOf compares a host's report with the file. The names are those of its PKI roles after the plan.
func (c *comparison) lagOf(d *Difference, h *Host, record openbao.Host) *lag {
	d.Drops = c.drops(d, h, record.Reported())
	l := &lag{comparison: c, host: h, words: append(h.Words(), d.Drops...)}
	switch {
	case record.Blocked():
		l.gap(false, termsafe.Command("omen", "enable", h.Name)+" allows it again", "is %s", record.State)
	case !record.Seen():
		l.joinGap(false, "has not joined")
	case record.Report == nil:
		if c.diff.Unknown = append(c.diff.Unknown, h.Name); len(h.extras()) > 0 {
			l.joinGap(true, "is not known to have joined with %s", strings.Join(program.WordsOf(h.extras()), " "))
		}
	default:
		if record.Report.Document != "" { // else its agent.toml decides about programs and names
			l.compareRoots(&record.Report.Report)
			if l.needsRoot {
				return l // the remedies of other gaps would not work
			}
			l.compareDocument(&record.Report.Report)
			l.compareCertificates(record.Report, d.names)
		}
		l.compareExtras(&record.Report.Report, d.Drops)
		l.compareServed(record)
	}
	l.compareValues(record.Reported())
	return l
}

func (l *lag) gap(differs bool, remedy, format string, args ...any) *Gap {
	g := &Gap{Host: l.host.Name, Problem: fmt.Sprintf(format, args...), Remedy: remedy, Differs: differs}
	l.diff.Gaps = append(l.diff.Gaps, g)
	return g
}

func (l *lag) joinGap(differs bool, format string, args ...any) {
	l.joins = l.joins || differs
	l.gap(differs, "run on it what "+joinLine(l.words)+" prints", format, args...).Join = l.words
}

// compareDocument ignores roots that the host follows by itself, and a CA for Keylime's clients on a
// host without Keylime.
func (l *lag) compareDocument(r *report.Report) {
	if r.Document == l.observed.Digest {
		return
	}
	if old := l.observed.Earlier[r.Document]; old != nil {
		same, now := *old, l.observed.Document
		if follows(r, &same.PKI, &now.PKI) {
			same.PKI = now.PKI
		}
		if follows(r, same.KeylimeClients, now.KeylimeClients) || !slices.ContainsFunc(l.host.Certificates(), func(c Certificate) bool { return c.Keylime }) {
			same.KeylimeClients = now.KeylimeClients
		}
		if reflect.DeepEqual(same, now) {
			return
		}
		for _, ca := range now.ServerCAs() {
			if !slices.ContainsFunc(old.ServerCAs(), ca.Equal) {
				l.joinGap(true, "lacks the listener CA %q (SHA-256 %s)", ca.Subject.CommonName, report.Digest(ca.Raw))
				return
			}
		}
	}
	l.joinGap(true, "has other addresses or CAs of OpenBao than the fleet")
}

// follows reports whether a host trusts a current root of the same mount, where it learns of the
// others. One that uses no root needs none.
func follows(r *report.Report, old, now *joindoc.Mount) bool {
	trusted := slices.Concat(r.Roots, r.SystemRoots)
	return old != nil && now != nil && old.Path == now.Path && (len(trusted) == 0 || slices.ContainsFunc(now.Roots(), func(root *x509.Certificate) bool {
		return slices.Contains(trusted, report.Digest(root.Raw))
	}))
}

func (l *lag) compareCertificates(r *openbao.Report, names map[string][]string) {
	for _, cert := range l.host.Certificates() {
		said, configured := r.Find(cert.Name)
		switch installed := l.observed.Installed[said.Serial]; {
		case !configured:
			l.joinGap(true, "has no certificate for %s", cert.Name)
		case said.Serial == "":
			l.renews = append(l.renews, cert.Name)
			l.gap(true, "omen-agent status there says why", "has no certificate for %s", cert.Name)
		case installed != nil:
			l.compareNames(cert.Name, namesIn(installed), names[cert.Name])
			l.compareLifetime(cert, installed)
		case l.isUnrecorded(r, cert, said.Serial):
			l.renews = append(l.renews, cert.Name)
			l.gap(true, "OpenBao cannot revoke it; omen-agent renew there replaces it", "has a certificate for %s that OpenBao has no record of", cert.Name).unrecorded = true
		}
	}
	for _, said := range r.Certificates {
		if _, allowed := names[said.Name]; !allowed && said.Serial != "" && !l.isForeign(said.Name) {
			l.gap(true, removal(said.Name), "still has %s, which is not renewed any more", said.Name)
		}
	}
}

// isForeign reports whether a certificate of the host is one that omen does not manage: it has a
// PKI role that an operator made, or is of no program.
func (l *lag) isForeign(name string) bool {
	cert, known := program.ByName(name)
	path := l.observed.rolePath(Certificate{Certificate: cert, Host: l.host.Name})
	return !known || l.observed.Roles[path] != nil && !slices.Contains(l.roles[l.host.Name], path)
}

func (l *lag) compareNames(certificate string, has, wants []string) {
	lacks, keeps := Minus(wants, has...), Minus(has, wants...)
	switch {
	case len(lacks) > 0:
		l.gap(true, "it follows within the hour, or at once by omen-agent renew there", "has no %s in its certificate for %s", strings.Join(lacks, ", "), certificate)
	case len(keeps) > 0:
		l.gap(true, "it follows at its next renewal, or at once by omen-agent renew there", "still has %s in its certificate for %s", strings.Join(keeps, ", "), certificate)
	default:
		return
	}
	l.renews = append(l.renews, certificate)
}

// compareServed does not believe the last report of a host that has gone silent. OpenBao forgets
// expired certificates, but none is issued without a login.
func (l *lag) compareServed(record openbao.Host) {
	for _, said := range record.Report.Certificates {
		ends := record.LastSeen.Add(maxTTL)
		if installed := l.observed.Installed[said.Serial]; installed != nil {
			ends = installed.NotAfter
		} else if record.Report.Document != "" {
			ends = record.LastSeen.Add(l.host.TTL)
		}
		switch {
		case said.Serial == "":
		case l.observed.Time.After(ends):
			l.gap(false, "omen-agent status there says why", "has an expired certificate for %s", said.Name)
		case said.State == report.NotServed:
			l.gap(false, "omen-agent status there says why", "does not serve its certificate for %s", said.Name)
		}
	}
}

func namesIn(cert *x509.Certificate) (names []string) {
	for _, name := range cert.DNSNames {
		names = append(names, strings.ToLower(name))
	}
	for _, ip := range cert.IPAddresses {
		names = append(names, ip.String())
	}
	return names
}

// removal says how a program leaves a host. The lines go first, or it would not start without the files.
func removal(word string) string {
	const then = "remove its [[certificate]] from /etc/omen-agent/agent.toml there, and run systemctl reload omen-agent. Its files stay"
	var data struct{ Add string }
	_, _ = toml.Decode(string(program.Data(word)), &data) // one that is not built in has no lines here
	_, lines, _ := strings.Cut(strings.TrimSpace(data.Add), "\n")
	if lines == "" {
		return "take the certificate out of the program's own configuration; then " + then
	}
	lines = strings.NewReplacer("{folder}", "…", "{name}", word, "{combined}", word+".pem").Replace(lines)
	return "take these lines out of its own configuration first:\n" + lines + "\nthen " + then
}
