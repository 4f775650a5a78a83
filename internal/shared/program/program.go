// SPDX-License-Identifier: Apache-2.0

package program

import (
	"crypto/x509"
	"embed"
	"slices"
	"strings"

	"funlab.casa/omen/install/keylime"
)

// Usages of a certificate.
const (
	Server = "server" // extended key usage serverAuth
	Client = "client" // extended key usage clientAuth
	Both   = "both"   // the two
)

// Program is what one word stands for.
type Program struct {
	Word         string
	Certificates []Certificate
}

// Certificate is one that a program needs. Its names stand in its PKI role, and nowhere
// else.
type Certificate struct {
	Name    string // of the certificate, and the end of its PKI role: <host>.<Name>
	Profile string // in agent.toml
	Usage   string // Server, Client or Both
	Keylime bool   // a client's is signed by the CA of Keylime's clients; a server's also names the host's address and the loopback
}

// Role is the PKI role of this certificate for a host. The dot cannot be part of a host's
// name, so no role is another host's.
func (c Certificate) Role(host string) string { return host + "." + c.Name }

// Usages are the extended key usages of the certificate, each as Server or Client.
func (c Certificate) Usages() []string {
	if c.Usage == Both {
		return []string{Server, Client}
	}
	return []string{c.Usage}
}

//go:embed data
var profileFS embed.FS

// Data is the data file of a program that is built in, nil for any other.
func Data(name string) []byte {
	text, err := profileFS.ReadFile("data/" + name + ".toml")
	if err != nil {
		return nil
	}
	return text
}

// IsBuiltIn reports whether this version knows the program by itself.
func IsBuiltIn(name string) bool {
	return Data(name) != nil || slices.ContainsFunc(keylimeCertificates(), func(p keylimeCertificate) bool { return p.component == name })
}

// programsInV02 are the programs that omen-agent v0.2 has, in the order in which people read them.
var programsInV02 = []string{"nginx", "apache", "haproxy", "postgresql", "verifier", "registrar", "tenant", "agent"}

// KnownToV02 reports whether omen-agent v0.2 has the program: it refuses every other word.
func KnownToV02(name string) bool { return slices.Contains(programsInV02, name) }

// Sorted returns words each once: those of v0.2 first, then the others by the alphabet.
func Sorted(names []string) []string {
	sorted := slices.DeleteFunc(slices.Clone(programsInV02), func(name string) bool { return !slices.Contains(names, name) })
	others := slices.DeleteFunc(slices.Clone(names), KnownToV02)
	slices.Sort(others)
	return append(sorted, slices.Compact(others)...)
}

// Words are all words that are built in.
func Words() []string {
	var names []string
	files, _ := profileFS.ReadDir("data") // the folder is in the program
	for _, file := range files {
		names = append(names, strings.TrimSuffix(file.Name(), ".toml"))
	}
	for _, c := range keylimeCertificates() {
		names = append(names, c.component)
	}
	return Sorted(names)
}

// Find returns the program of a word. One that is not built in has a single certificate, which
// is called like it.
func Find(name string) (Program, bool) {
	p := Program{Word: name}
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

// ByProfile returns the certificate of that profile in agent.toml.
func ByProfile(profile string) (Certificate, bool) {
	return findCertificate(profile, func(c Certificate) string { return c.Profile })
}

// ByName returns the certificate of that name, which ends its PKI role's.
func ByName(name string) (Certificate, bool) {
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

// genericCertificate is the certificate of a program that is none of Keylime's. Operator and host know its
// usage by the end of the word.
func genericCertificate(name string) Certificate {
	c := Certificate{Name: name, Profile: name, Usage: Server}
	switch {
	case strings.HasSuffix(name, "-client"):
		c.Usage = Client
	case strings.HasSuffix(name, "-peer"):
		c.Usage = Both
	}
	return c
}

// A keylimeCertificate is a certificate of Keylime's, with the word of its program.
type keylimeCertificate struct {
	Certificate
	component string
}

// keylimeCertificates are the certificates of Keylime's components. The push model agent has none.
func keylimeCertificates() []keylimeCertificate {
	var certs []keylimeCertificate
	for _, p := range keylime.Profiles() {
		if p.RootOnly {
			continue
		}
		c := Certificate{Name: strings.TrimPrefix(p.Name, "keylime-"), Profile: p.Name, Usage: Server, Keylime: true}
		if p.Usage == x509.ExtKeyUsageClientAuth {
			c.Usage = Client
		}
		certs = append(certs, keylimeCertificate{c, p.Component})
	}
	return certs
}
