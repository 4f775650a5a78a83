// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/util/termsafe"
)

type caCommand struct {
	Show    caShowCommand    `cmd:"" default:"withargs" help:"Show the CAs and which hosts trust them (default)."`
	Replace caReplaceCommand `cmd:"" help:"Rotate the CAs without downtime, in three runs."`
}

type caShowCommand struct {
	PEM bool `name:"pem" help:"Print only the root CA of the hosts' certificates, as PEM. During a rotation, print both roots."`
}

// Help returns the long description for "omen ca show --help".
func (*caShowCommand) Help() string {
	return `Lists each CA with its expiry, and shows how to get the root certificate. It changes nothing. It exits with
code 10 if a host trusts, or OpenBao announces, a root that does not belong to the fleet.`
}

// Run prints the fleet's CAs and which hosts trust them, or only the root with --pem.
func (c *caShowCommand) Run(s *session, bao *openbao.Client) error {
	if c.PEM {
		return showResultOrError(s, bao, map[string]string{"pem": setup.RootPEM(bao)}, func(w io.Writer, root map[string]string) {
			termsafe.Fprintf(w, "%s", termsafe.Text(root["pem"]))
		})
	}
	cas := setup.DescribeCAs(bao)
	if err := showResultOrError(s, bao, cas, printCAs); err != nil {
		return err
	}
	return errorIfDifferent(cas.HasUnknownRoot())
}

func printCAs(w io.Writer, a setup.CAStatus) {
	var root setup.CA // newest root CA that issues host certificates
	for _, ca := range a.CAs {
		termsafe.Fprintf(w, "%s\texpires %s  %s\n", ca.Name, termsafe.Time(ca.NotAfter), strings.Join(describeCA(ca), "; "))
		if ca.IsRoot {
			termsafe.Fprintf(w, "\tSHA-256 %s\n", groupHexDigits(ca.SHA256))
			termsafe.Fprintf(w, "\tprivate key: %s\n", cmp.Or(ca.KeyMount, "not in any mount that this token can read"))
		}
		if ca.IsRoot && !ca.Keylime {
			root = ca
		}
	}
	termsafe.Fprintf(w, "for clients:\tomen ca --pem > omen-root.crt\n")
	if len(root.Domains) == 0 {
		termsafe.Fprintf(w, "\tAnyone who controls OpenBao can impersonate any website to clients that trust this root. See \"Limit the root to your domains\" in /usr/share/doc/omen/docs/cas.md.\n")
	}
	printRootTrust(w, a.Hosts, root)
	for _, s := range a.UnlistedRoots {
		printUnlistedRoot(w, s)
	}
}

func describeCA(ca setup.CA) (phrases []string) {
	subjects := "hosts"
	if ca.Keylime {
		subjects = "Keylime's clients"
	}
	switch {
	case ca.IsIssuing:
		phrases = append(phrases, "issues certificates for "+subjects)
	case ca.IsNext && (!ca.IsRoot || ca.Keylime):
		phrases = append(phrases, "will issue certificates for "+subjects)
	}
	switch {
	case !ca.IsRoot || ca.Keylime:
	case len(ca.Domains) == 0:
		phrases = append(phrases, "valid for any name")
	default:
		phrases = append(phrases, "limited to "+strings.Join(ca.Domains, ", "), "IP addresses are not limited")
	}
	if ca.IsRoot && ca.IsNext {
		phrases = append(phrases, "new root of an unfinished rotation (run \"omen ca replace\" to continue)")
	}
	return phrases
}

func printRootTrust(w io.Writer, t setup.RootTrust, root setup.CA) {
	label := "hosts:"
	printLine := func(hosts []string, format string) {
		if len(hosts) > 0 {
			termsafe.Fprintf(w, "%s\t"+format+"\n", label, abbreviateList(hosts))
			label = ""
		}
	}
	printLine(t.System, "in the system trust store on %s")
	advice := "To add it, set trust = true in fleet.toml"
	if len(root.Domains) == 0 { // the plan refuses trust = true
		advice = "Before you add it, limit the root to your domains"
	}
	printLine(t.Agent, "not in the system trust store on %s. "+advice)
	printLine(t.Neither, "not trusted on %s")
	printLine(t.Unreported, "unknown on %s (not reported)")
}

func printUnlistedRoot(w io.Writer, root *setup.UnlistedRoot) {
	if root.AnnouncedBy != "" {
		kind := "an UNKNOWN root"
		if root.Retired {
			kind = "an earlier root"
		}
		termsafe.Fprintf(w, "%s announces %s %s\n", root.AnnouncedBy, kind, root.SHA256)
	}
	verb := "trust"
	if len(root.Hosts) == 1 {
		verb = "trusts"
	}
	switch {
	case len(root.Hosts) == 0:
	case root.Retired:
		termsafe.Fprintf(w, "%s still %s an earlier root %s\n", abbreviateList(root.Hosts), verb, root.SHA256)
	default:
		termsafe.Fprintf(w, "%s %s an UNKNOWN root %s\n", abbreviateList(root.Hosts), verb, root.SHA256)
	}
	if !root.Retired {
		termsafe.Fprintf(w, "  If you did not add this root, another token has written to a PKI mount. Run \"omen audit\" to list the policies that allow that\n")
	}
}

// groupHexDigits splits hex digits into groups of four, which are easier to compare by eye.
func groupHexDigits(digits string) string {
	var groups []string
	for group := range slices.Chunk([]byte(digits), 4) {
		groups = append(groups, string(group))
	}
	return strings.Join(groups, " ")
}

// domainHelp explains the limitations of --domain. It is part of the help of every command that has
// that flag.
const domainHelp = `--domain adds X.509 name constraints to the root, which you can narrow later but never remove. OpenSSL,
GnuTLS, Go and browsers then reject certificates for other names. Java and Erlang ignore a root's
constraints, and Mbed TLS cannot load such a root at all. IP addresses are not limited.`

// domainFlag is a DNS domain on the command line. The domain includes its subdomains.
type domainFlag string

// UnmarshalText implements encoding.TextUnmarshaler. It rejects anything but a DNS name.
func (d *domainFlag) UnmarshalText(text []byte) error {
	name, problem := fleet.NormalizeName(string(text))
	if _, err := netip.ParseAddr(name); err == nil {
		problem = "is an IP address, and IP addresses cannot be limited"
	}
	*d = domainFlag(name)
	if problem != "" {
		return fmt.Errorf("%q %s: give a domain such as example.test, which includes its subdomains", text, problem)
	}
	return nil
}

func domainNames(domains []domainFlag) (names []string) {
	for _, d := range domains {
		names = append(names, string(d))
	}
	return names
}
