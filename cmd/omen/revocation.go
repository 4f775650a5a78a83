// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"strings"

	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// maxUnexplained is the number of unexplained certificates that the text output shows.
const maxUnexplained = 10

func printRevokedCertificates(w io.Writer, r *admin.Revocation) {
	for _, c := range r.Revoked {
		termsafe.Fprintf(w, "revoked: %s, serial number %s\n", strings.Join(c.Names, ", "), c.Serial)
	}
	printUnpublished(w, r.Unpublished)
	for _, c := range r.Shared {
		termsafe.Fprintf(w, "not revoked: %s %s (serial number %s in %s)\n", strings.Join(c.Names, ", "), whyNotRevoked(c), c.Serial, c.Mount)
	}
	if len(r.Shared) > 0 {
		termsafe.Fprintf(w, "hint: another machine may depend on these certificates, and a revocation is permanent. See \"Certificates that --revoke leaves valid\" in /usr/share/doc/omen/docs/reference/errors.md\n")
	}
	printEach(w, "not revoked: %s\n", r.Unrevocable)
	switch {
	case len(r.Revoked) > 0 || r.IsIncomplete():
	case len(r.Unexplained) > 0 || len(r.Unchecked) > 0:
		termsafe.Fprintf(w, "found no valid certificate with the host's current names\n")
	default:
		termsafe.Fprintf(w, "the host has no valid certificate\n")
	}
	printEach(w, "not checked: %s\n", r.Unchecked)
	printUnexplained(w, r.Unexplained)
}

func printUnpublished(w io.Writer, certificates []openbao.IssuedCertificate) {
	var mounts []string
	for _, c := range certificates {
		termsafe.Fprintf(w, "not on a CRL: %s, serial number %s\n", strings.Join(c.Names, ", "), c.Serial)
		mounts = lists.Union(mounts, c.Mount)
	}
	printEach(w, "hint: clients that rely on CRLs still accept these certificates. Check that disable is false in %s/config/crl, "+
		"that the issuer's usage includes crl-signing, and that the CA's certificate has the key usage cRLSign\n", mounts)
}

// whyNotRevoked returns the reason why omen has only listed a certificate.
func whyNotRevoked(c admin.ListedCertificate) string {
	others := lists.Subtract(c.ReportedBy, c.SelectedReporters...)
	selected := strings.Join(c.SelectedReporters, " and ")
	switch {
	case len(others) > 0:
		return "is reported by " + strings.Join(c.ReportedBy, " and ")
	case selected != "" && len(c.Hosts) > 0:
		return "is reported only by " + selected + ", but may belong to " + strings.Join(c.Hosts, " or ")
	case len(c.Hosts) > 0:
		return "may belong to " + strings.Join(c.Hosts, " or ")
	case selected != "":
		return "is reported only by " + selected + ", but no PKI role confirms that"
	default:
		return "shares a name with the host, and no host reports it"
	}
}

func printUnexplained(w io.Writer, certificates []admin.ListedCertificate) {
	if len(certificates) == 0 {
		return
	}
	termsafe.Fprintf(w, "no host's PKI role explains these valid certificates. Check them for names that the host used to have:\n")
	shown := min(len(certificates), maxUnexplained)
	for _, c := range certificates[:shown] {
		reporters := ""
		if len(c.ReportedBy) > 0 {
			reporters = ", reported by " + strings.Join(c.ReportedBy, " and ")
		}
		termsafe.Fprintf(w, "  %s in %s, serial number %s%s\n", strings.Join(c.Names, ", "), c.Mount, c.Serial, reporters)
	}
	// A removal cannot be repeated with --json, so name a command that still works afterwards.
	var commands []string
	for _, c := range certificates[shown:] {
		commands = lists.Union(commands, termsafe.Command("bao", "list", "-detailed", c.Mount+"/certs/detailed"))
	}
	if len(commands) > 0 {
		termsafe.Fprintf(w, "  and %d more, which --json includes. To list all stored certificates: %s\n", len(certificates)-shown, strings.Join(commands, " && "))
	}
}
