// SPDX-License-Identifier: Apache-2.0

package program

import (
	"crypto/x509"
	"embed"
	"slices"
	"strings"
	"sync"

	"funlab.casa/omen/internal/keylime"
)

// The possible values of Certificate.Usage.
const (
	UsageServer = "server" // extended key usage serverAuth
	UsageClient = "client" // extended key usage clientAuth
	UsageBoth   = "both"   // both serverAuth and clientAuth
)

// Program is a named program and the certificates that it needs.
type Program struct {
	Name         string
	Certificates []Certificate
}

// Certificate describes a certificate that a program needs. Its DNS names and IP addresses are
// defined only in its PKI role.
type Certificate struct {
	Name    string // certificate name, and suffix of the PKI role <host>.<Name>
	Profile string // name of the profile in agent.toml
	Usage   string // Server, Client or Both
	// Keylime is true if the certificate belongs to a Keylime component. Keylime's client
	// certificates are issued by the Keylime client CA. Its server certificates additionally
	// include the host's IP address and the loopback address.
	Keylime bool
}

// Role returns the name of the PKI role that issues this certificate for host. Host names cannot
// contain a dot, so the roles of different hosts never collide.
func (c Certificate) Role(host string) string { return host + "." + c.Name }

// Usages returns the extended key usages of the certificate, with [UsageBoth] expanded to [UsageServer] and
// [UsageClient].
func (c Certificate) Usages() []string {
	if c.Usage == UsageBoth {
		return []string{UsageServer, UsageClient}
	}
	return []string{c.Usage}
}

//go:embed data
var profileFS embed.FS

// BuiltInProfile returns the embedded TOML profile for the named program, or nil if there is no
// such file.
func BuiltInProfile(name string) []byte {
	text, err := profileFS.ReadFile("data/" + name + ".toml")
	if err != nil {
		return nil
	}
	return text
}

// IsBuiltIn reports whether name has a built-in profile or is a Keylime component.
func IsBuiltIn(name string) bool {
	return BuiltInProfile(name) != nil || slices.ContainsFunc(keylimeCertificates(), func(p keylimeCertificate) bool { return p.component == name })
}

// programsInV02 lists the programs that v0.2 had, in display order.
var programsInV02 = []string{"nginx", "apache", "haproxy", "postgresql", "verifier", "registrar", "tenant", "agent"}

// SupportedByV02 reports whether v0.2 had the named program, so that a stored agent.toml or policy
// for it may be in that version's form.
func SupportedByV02(name string) bool { return slices.Contains(programsInV02, name) }

// SortNames returns program names without duplicates. The web servers, PostgreSQL and Keylime come first,
// followed by the others in alphabetical order.
func SortNames(names []string) []string {
	sorted := slices.DeleteFunc(slices.Clone(programsInV02), func(name string) bool { return !slices.Contains(names, name) })
	others := slices.DeleteFunc(slices.Clone(names), SupportedByV02)
	slices.Sort(others)
	return append(sorted, slices.Compact(others)...)
}

// BuiltInNames returns the names of all built-in programs, in the order of [SortNames].
func BuiltInNames() []string {
	var names []string
	files, _ := profileFS.ReadDir("data") // cannot fail, because the directory is embedded
	for _, file := range files {
		names = append(names, strings.TrimSuffix(file.Name(), ".toml"))
	}
	for _, c := range keylimeCertificates() {
		names = append(names, c.component)
	}
	return SortNames(names)
}

// Find returns the program with the given name, or false if the name is invalid. Except for
// Keylime's components, a program has a single certificate with the same name as the program.
func Find(name string) (Program, bool) {
	p := Program{Name: name}
	for _, c := range keylimeCertificates() {
		if c.component == name {
			p.Certificates = append(p.Certificates, c.Certificate)
		}
	}
	if len(p.Certificates) == 0 && isValidGenericName(name) {
		p.Certificates = []Certificate{genericCertificate(name)}
	}
	return p, len(p.Certificates) > 0
}

// CertificateByProfile returns the certificate for a profile name in agent.toml.
func CertificateByProfile(profile string) (Certificate, bool) {
	return findCertificate(profile, func(c Certificate) string { return c.Profile })
}

// CertificateByName returns the certificate with the given name, which is also the suffix of its
// PKI role.
func CertificateByName(name string) (Certificate, bool) {
	return findCertificate(name, func(c Certificate) string { return c.Name })
}

func findCertificate(want string, key func(Certificate) string) (Certificate, bool) {
	for _, c := range keylimeCertificates() {
		if key(c.Certificate) == want {
			return c.Certificate, true
		}
	}
	if !isValidGenericName(want) {
		return Certificate{}, false
	}
	return genericCertificate(want), true
}

// genericCertificate returns the certificate of a program that is not a Keylime component. The
// certificate's usage is derived from the suffix of the name, so that the omen CLI and omen-agent
// always agree on the usage.
func genericCertificate(name string) Certificate {
	c := Certificate{Name: name, Profile: name, Usage: UsageServer}
	switch {
	case strings.HasSuffix(name, "-client"):
		c.Usage = UsageClient
	case strings.HasSuffix(name, "-peer"):
		c.Usage = UsageBoth
	}
	return c
}

// keylimeCertificate is a certificate and the name of the Keylime component that uses it.
type keylimeCertificate struct {
	Certificate
	component string
}

// keylimeCertificates returns the certificates of all Keylime components. The push model agent does
// not have a certificate. Callers share the result, because omen needs it several times for each PKI role.
var keylimeCertificates = sync.OnceValue(func() []keylimeCertificate {
	var certs []keylimeCertificate
	for _, p := range keylime.Profiles() {
		if p.RootOnly {
			continue
		}
		c := Certificate{Name: strings.TrimPrefix(p.Name, "keylime-"), Profile: p.Name, Usage: UsageServer, Keylime: true}
		if p.Usage == x509.ExtKeyUsageClientAuth {
			c.Usage = UsageClient
		}
		certs = append(certs, keylimeCertificate{c, p.Component})
	}
	return certs
})
