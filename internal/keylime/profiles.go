// SPDX-License-Identifier: Apache-2.0

// Package keylime configures Keylime's components to use the installed certificates. It describes
// their files, units, ports and settings, writes drop-ins, and detects anything that would override
// those drop-ins.
//
// Start with [Profiles], the table of everything that differs between components. [DropIns] builds
// the drop-ins, [DropIn.Prepare] plans a [Change], and [Change.Apply] and [Change.Undo] perform it
// and roll it back.
//
// Keylime parses every file in conf.d, including temporary files, so files are written outside of
// conf.d and then renamed into place. A main configuration file is written only to revert the edits
// of v0.2.0 and earlier. The package never opens a connection, restarts a service or touches a
// private key.
package keylime

import (
	"crypto/x509"
	"slices"
	"strings"
)

// Names and absolute host paths that Keylime is configured to use.
const (
	ConfigDir = "/etc/keylime"
	VendorDir = "/usr/etc/keylime"
	CertsName = "certs"   // name of the symlink in ConfigDir
	SetName   = "keylime" // name of the certificate set in CertsDir
	CertsDir  = ConfigDir + "/" + CertsName

	// LiveDir is the directory that the symlink CertsDir points to. It is outside of ConfigDir
	// because Keylime's tmpfiles.d entry makes directories below ConfigDir inaccessible at each
	// boot.
	LiveDir = "/etc/ssl/omen/keylime"

	// BundleFile holds the CAs that verify servers, and ClientsBundleFile the CAs that verify
	// clients. Keylime treats every client that chains to ClientsBundleFile as an administrator.
	BundleFile        = "ca.crt"
	ClientsBundleFile = "clients-ca.crt"

	// RootFile holds a single root, for programs that read only the first certificate of a file.
	RootFile = "root.crt"
)

// IsBundle reports whether name is one of the set's CA files.
func IsBundle(name string) bool {
	return name == BundleFile || name == ClientsBundleFile || name == RootFile
}

// Names of the profiles.
const (
	Verifier       = "keylime-verifier"
	VerifierClient = "keylime-verifier-client"
	Registrar      = "keylime-registrar"
	Tenant         = "keylime-tenant"
	Agent          = "keylime-agent"
	PushAgent      = "keylime-push-agent"
)

// Setting is one key and value in a drop-in. In a profile's settings, %s in Value is a placeholder
// for the certificate's name. The value is written in the syntax of the component's configuration.
type Setting struct{ Key, Value string }

// Profile describes how a Keylime component uses a certificate.
type Profile struct {
	Name      string
	Component string // name of the main file, the drop-in directory and the section
	// Usage is the certificate's only extended key usage. Keylime treats every certificate with
	// clientAuth as an administrator.
	Usage x509.ExtKeyUsage
	// Service is the profile whose service reads this certificate. It is empty for a command that
	// reads the certificate on each invocation.
	Service  string
	Units    []string // candidate unit names, in order of preference
	Program  string   // name of the executable
	PortKey  string   // key of the setting that holds the TLS port
	Port     int      // default TLS port
	TOML     bool     // the configuration is TOML, and needs no main configuration file
	RunsAs   bool     // the program starts as root, and switches to run_as before reading the key
	RootOnly bool     // the program has no certificate or port, and needs only RootFile
	Settings []Setting
}

// Profiles returns all profiles, in the order in which their services must be restarted. The order
// matters because a Keylime agent can only start while the registrar is listening.
func Profiles() []Profile {
	mtls := Setting{"enable_agent_mtls", "True"}
	tlsDir := Setting{"tls_dir", CertsDir}
	server := []Setting{tlsDir, {"server_key", "%s.key"}, {"server_cert", "%s.crt"}, {"trusted_client_ca", "['" + ClientsBundleFile + "']"}}
	client := []Setting{{"client_key", "%s.key"}, {"client_cert", "%s.crt"}, {"trusted_server_ca", "['" + BundleFile + "']"}}
	return []Profile{
		{
			Name: Registrar, Component: "registrar", Usage: x509.ExtKeyUsageServerAuth, Service: Registrar,
			Units:   []string{"keylime_registrar.service", "keylime-registrar.service"},
			Program: "keylime_registrar", PortKey: "tls_port", Port: 8891, Settings: server,
		},
		{
			Name: Verifier, Component: "verifier", Usage: x509.ExtKeyUsageServerAuth, Service: Verifier,
			Units:   []string{"keylime_verifier.service", "keylime-verifier.service"},
			Program: "keylime_verifier", PortKey: "port", Port: 8881, Settings: append([]Setting{mtls}, server...),
		},
		{Name: VerifierClient, Component: "verifier", Usage: x509.ExtKeyUsageClientAuth, Service: Verifier, Settings: client},
		{Name: Tenant, Component: "tenant", Usage: x509.ExtKeyUsageClientAuth, Settings: append([]Setting{mtls, tlsDir}, client...)},
		{
			Name: Agent, Component: "agent", Usage: x509.ExtKeyUsageServerAuth, Service: Agent,
			Units:   []string{"keylime_agent.service", "keylime-agent.service"},
			Program: "keylime_agent", PortKey: "port", Port: 9002, TOML: true, RunsAs: true,
			Settings: []Setting{
				{"enable_agent_mtls", "true"},
				{"server_key", CertsDir + "/%s.key"}, {"server_cert", CertsDir + "/%s.crt"},
				{"trusted_client_ca", CertsDir + "/" + ClientsBundleFile},
			},
		},
		{
			Name: PushAgent, Component: "agent", Service: PushAgent,
			Units:   []string{"keylime_push_model_agent.service"},
			Program: "keylime_push_model_agent", TOML: true, RunsAs: true, RootOnly: true,
			Settings: []Setting{
				{"verifier_tls_ca_cert", CertsDir + "/" + RootFile},
				{"registrar_tls_enabled", "true"},
				{"registrar_tls_ca_cert", CertsDir + "/" + RootFile},
				{"tls_accept_invalid_certs", "false"}, {"tls_accept_invalid_hostnames", "false"},
			},
		},
	}
}

// Bundle returns the name of the CA file with which this profile verifies its peers. A profile that
// is not a Keylime component uses the same file for clients and servers.
func (p Profile) Bundle() string {
	if p.RootOnly {
		return RootFile
	}
	if p.Usage == x509.ExtKeyUsageClientAuth || p.Component == "" {
		return BundleFile
	}
	return ClientsBundleFile
}

// OwnBundle returns the name of the CA file with which peers verify this profile's certificate.
func (p Profile) OwnBundle() string {
	if p.Usage == x509.ExtKeyUsageClientAuth && p.Component != "" {
		return ClientsBundleFile
	}
	return BundleFile
}

// Find returns the profile with the given name, and reports whether it exists.
func Find(name string) (Profile, bool) {
	all := Profiles()
	i := slices.IndexFunc(all, func(p Profile) bool { return p.Name == name })
	if i < 0 {
		return Profile{}, false
	}
	return all[i], true
}

// MatchesUsage reports whether the certificate has exactly the profile's extended key usage. A
// server that is not a Keylime component may have both serverAuth and clientAuth, as X509-SVIDs do.
func (p Profile) MatchesUsage(leaf *x509.Certificate) bool {
	usages := slices.Clone(leaf.ExtKeyUsage)
	slices.Sort(usages)
	isDualUse := p.Component == "" && p.Usage == x509.ExtKeyUsageServerAuth && slices.Equal(usages, []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth})
	return (isDualUse || slices.Equal(usages, []x509.ExtKeyUsage{p.Usage})) && len(leaf.UnknownExtKeyUsage) == 0
}

// IsOverridden reports whether the environment contains a variable that overrides any of the
// component's settings.
func (p Profile) IsOverridden(environment []string) bool {
	return slices.ContainsFunc(environment, func(variable string) bool { return strings.HasPrefix(variable, p.envVar("")) })
}

// envVar returns the environment variable that overrides a setting.
func (p Profile) envVar(key string) string {
	return "KEYLIME_" + strings.ToUpper(p.Component+"_"+key)
}
