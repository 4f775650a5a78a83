// SPDX-License-Identifier: Apache-2.0

package config

import (
	"cmp"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/shared/pkirole"
)

// DefaultPath is the default location of the agent's configuration file.
const DefaultPath = "/etc/omen-agent/agent.toml"

// Config is the content of agent.toml with defaults applied. [Load] returns a validated Config.
//
// The agent hashes parts of the configuration to decide whether it must renew. Renaming or
// reordering the exported fields of Config or of its tables can therefore make hosts renew at an
// upgrade.
type Config struct {
	OpenBao      OpenBao       `toml:"openbao"`
	TPM          TPM           `toml:"tpm"`
	Seal         Seal          `toml:"seal"`
	PKI          PKI           `toml:"pki"`
	Keylime      Keylime       `toml:"keylime"`
	Boot         Boot          `toml:"boot"`
	Metrics      Metrics       `toml:"metrics"`
	WorkloadAPI  WorkloadAPI   `toml:"workload_api"`
	Certificates []Certificate `toml:"certificate"`
	Sinks        []Sink        `toml:"sink"`
	Secrets      []Secret      `toml:"secret"`
	Alarm        Alarm         `toml:"alarm"`

	trustProfile string // profile of the trust store table; see [Config.SystemTrust]

	// path and text are the location and content of agent.toml. Errors use them to report a line
	// number.
	path string
	text []byte
}

// OpenBao is the [openbao] table. It configures how to reach the server and which role to log in
// with.
type OpenBao struct {
	Addresses     StringList `toml:"addresses"` // https://host:port, tried in order
	CAFile        string     `toml:"ca_file"`   // PEM file with the only CAs trusted for Addresses
	AuthPath      string     `toml:"auth_path"` // mount of the auth method, default "auth/tpm"
	Role          string     `toml:"role"`
	Namespace     string     `toml:"namespace"`
	TLSServerName string     `toml:"tls_server_name"`
	WantedName    string     `toml:"wanted_name"` // host name to suggest to the operator who approves the host
}

// NoEKCertificate is the value of ek_certificate for a TPM that has no EK certificate.
const NoEKCertificate = "none"

// TPM is the [tpm] table. It selects the TPM device and its endorsement key (EK).
type TPM struct {
	Device string `toml:"device"` // a device node, unix:PATH or tcp:HOST:PORT
	EK     string `toml:"ek"`     // EK type: "auto", "rsa2048", "p256" or "p384"
	// EKCertificate is the path of a DER or PEM file, or NoEKCertificate. If it is empty, the
	// certificate is read from the TPM.
	EKCertificate       string `toml:"ek_certificate"`
	EKIntermediates     string `toml:"ek_intermediates"` // PEM file with the vendor's intermediate CAs
	EventLog            string `toml:"event_log"`
	OwnerAuthFile       string `toml:"owner_auth_file"`
	EndorsementAuthFile string `toml:"endorsement_auth_file"`
}

// Seal is the [seal] table. It defines the boot state in which the TPM may unseal keys.
type Seal struct {
	Policy string `toml:"policy"` // "pcr", or "none" to unseal in any boot state
	Bank   string `toml:"pcr_bank"`
	PCRs   []int  `toml:"pcrs"`
}

// PKI is the [pki] table. It names the PKI mount that signs certificates, and the root that every
// chain must lead to.
type PKI struct {
	Path   string `toml:"path"`   // PKI mount, default "pki_int"
	Anchor string `toml:"anchor"` // PEM file with the root, or several roots during a CA rotation
}

// Certificate is a [[certificate]] table. It describes one certificate that the agent installs and
// renews.
type Certificate struct {
	Name         string      `toml:"name"`
	Profile      string      `toml:"profile"`
	ForUsage     string      `toml:"usage"` // UsageServer, UsageClient or UsageBoth; "general" profile only
	CommonName   string      `toml:"common_name"`
	DNS          StringList  `toml:"dns"`
	IP           IPAddresses `toml:"ip"`
	URI          string      `toml:"uri"`        // SPIFFE ID for the URI SAN
	Key          string      `toml:"key"`        // key storage: "tpm", "sealed", "file" or "auto"
	LoadsTSS2    bool        `toml:"loads_tss2"` // whether the program can load TPM-resident keys
	TTL          Duration    `toml:"ttl"`
	Path         string      `toml:"path"`   // PKI mount; overrides pki.path
	Role         string      `toml:"role"`   // PKI role; overrides <host>.<usage>
	Anchor       string      `toml:"anchor"` // root CA file; overrides pki.anchor
	Mode         string      `toml:"mode"`   // "drop-in" or "edit"; both have the same effect
	Agents       StringList  `toml:"agents"` // UUIDs of Keylime agents that "omen-agent verify" queries
	AgentVersion string      `toml:"agent_version"`
	// BundleFile and SPIFFEBundleFile are optional paths to which the agent writes this
	// certificate's CAs for other programs. BundleFile is PEM. SPIFFEBundleFile is the bundle for
	// the trust domain of URI, in the format of the SPIFFE Trust Domain and Bundle specification.
	BundleFile       string  `toml:"bundle_file"`
	SPIFFEBundleFile string  `toml:"spiffe_bundle_file"`
	Files            Files   `toml:"files"` // "general" profile only
	Service          Service `toml:"service"`

	programName   string   // original profile, such as "nginx", if expanded to General
	program       *Program // definition of the profile named by programName
	profileErr    error    // why the profile could not be expanded
	namesFromRole bool     // see [Certificate.NamesFromRole]

	ttlFromRole bool // see [Certificate.TTLFromRole]
}

// Service is a [certificate.service] table. It describes the service that reads the certificate,
// and supplies details that the profile cannot discover.
type Service struct {
	Unit    string   `toml:"unit"`
	Start   []string `toml:"start"`
	User    string   `toml:"user"`
	Log     string   `toml:"log"`
	PIDFile string   `toml:"pid_file"`
	Probe   string   `toml:"probe"` // host:port for the TLS probe
	// The remaining fields apply only to the "general" profile. They define how the program picks up
	// a new certificate.
	Action  string   `toml:"action"`  // ActionRestart, ActionReload or ActionNone
	Reload  []string `toml:"reload"`  // reload command and its arguments
	Signal  string   `toml:"signal"`  // "HUP", "USR1" or "USR2", sent to the process in PIDFile
	Program string   `toml:"program"` // base name of the executable of the process in PIDFile
}

// Boot is the [boot] table. It limits how long services wait for certificates at boot.
type Boot struct {
	// Hold is the maximum time that services wait at boot for usable certificates.
	Hold *Duration `toml:"hold"`
}

// The default and maximum values of [Boot.Hold].
const (
	defaultBootHold = 90 * time.Second
	maxBootHold     = 8 * time.Minute // must stay below TimeoutStartSec= of omen-agent.service
)

// DefaultClientPath is the default PKI mount for Keylime's client certificates.
const DefaultClientPath = "pki_keylime_clients"

// Keylime is the [keylime] table, which holds the host-wide Keylime settings. These include the CAs
// that Keylime's services trust in addition to the CAs of this host's certificates.
type Keylime struct {
	ClientCA string `toml:"client_ca"` // PEM file with the roots that verify clients
	ServerCA string `toml:"server_ca"` // PEM file with the roots and intermediates that verify servers
	// Readers lists the units and cron files that mention the certificate directory but only read
	// from it. They are not reported as conflicting jobs.
	Readers StringList `toml:"readers"`
	// ClientPath is the PKI mount for Keylime's client certificates. The agent learns the next CA
	// from this mount when the roots in ClientCA are rotated.
	ClientPath string `toml:"client_path"`
	Quarantine bool   `toml:"quarantine"` // whether to quarantine hosts that fail attestation
	// PollInterval is the time between polls of the verifier. It applies only to a host that has
	// the tenant's certificate.
	PollInterval *Duration `toml:"poll_interval"`

	// A join command copies the following settings from fleet.toml. See [Keylime.Attestation].
	Registrar    string `toml:"registrar"`
	Verifier     string `toml:"verifier"`
	Address      string `toml:"address"`
	Mode         string `toml:"mode"`
	AgentVersion string `toml:"agent_version"` // default for [Certificate.AgentVersion]
}

// applyDefaults normalizes the configuration, expands program profiles, and sets the default value
// of every omitted key.
func (c *Config) applyDefaults() {
	c.normalize()
	setDefault(&c.OpenBao.AuthPath, "auth/tpm")
	setDefault(&c.TPM.Device, "/dev/tpmrm0")
	setDefault(&c.TPM.EK, "auto")
	setDefault(&c.TPM.EventLog, "/sys/kernel/security/tpm0/binary_bios_measurements")
	setDefault(&c.Seal.Policy, "pcr")
	if c.Seal.Policy == "pcr" {
		setDefault(&c.Seal.Bank, "sha256")
		if c.Seal.PCRs == nil {
			c.Seal.PCRs = []int{7}
		}
	}
	setDefault(&c.Keylime.PollInterval, &Duration{defaultPollInterval})
	setDefault(&c.Boot.Hold, &Duration{defaultBootHold})
	if c.WorkloadAPI.Enabled() {
		setDefault(&c.WorkloadAPI.Socket, defaultSocket)
	}
	setDefault(&c.PKI.Path, "pki_int")
	setDefault(&c.Keylime.ClientPath, DefaultClientPath)
	for i := range c.Secrets {
		c.Secrets[i].applyDefaults()
	}
	for i := range c.Certificates {
		cert := &c.Certificates[i]
		cert.expandProfile(c.path)
		cert.detectNamesFromRole()
		setDefault(&cert.Anchor, c.PKI.Anchor)
		if cert.Profile == General {
			cert.applyGeneralDefaults()
		} else {
			setDefault(&cert.Mode, "drop-in")
		}
		if cert.Usage() == UsageRoot {
			continue // this table installs only a root CA, so nothing is issued
		}
		setDefault(&cert.Path, c.PKI.Path)
		setDefault(&cert.Key, "sealed")
		cert.ttlFromRole = cert.TTL.Duration == 0
		setDefault(&cert.TTL.Duration, pkirole.DefaultTTL)
	}
}

func setDefault[T comparable](field *T, value T) { *field = cmp.Or(*field, value) }

// normalize converts values that can be written in several ways to their canonical format.
func (c *Config) normalize() {
	normalizeHost(&c.OpenBao.WantedName)
	c.Metrics.Listen = strings.Replace(c.Metrics.Listen, "localhost:", "127.0.0.1:", 1)
	normalizePath(&c.Metrics.Textfile)
	normalizeMount(&c.PKI.Path)
	normalizeMount(&c.Keylime.ClientPath)
	normalizeHost(&c.Keylime.Registrar)
	normalizeHost(&c.Keylime.Verifier)
	normalizeHost(&c.Keylime.Address)
	for i := range c.Certificates {
		c.Certificates[i].normalize()
	}
}

func (c *Certificate) normalize() {
	normalizeHost(&c.CommonName)
	for i := range c.DNS {
		normalizeHost(&c.DNS[i])
	}
	normalizeMount(&c.Path)
	normalizePath(&c.Files.Folder)
	normalizeUser(&c.Files.Owner)
	normalizeUser(&c.Service.User)
	normalizeUnit(&c.Service.Unit)
	c.Service.Signal = strings.TrimPrefix(strings.ToUpper(c.Service.Signal), "SIG")
	if len(c.Files.KeyMode) == 3 {
		c.Files.KeyMode = "0" + c.Files.KeyMode
	}
}

// unitSuffixes lists the suffixes of all systemd unit types (see systemd.unit(5)).
var unitSuffixes = []string{".service", ".socket", ".device", ".mount", ".automount", ".swap", ".target", ".path", ".timer", ".slice", ".scope"}

// normalizeUnit appends ".service" to a unit name without a type suffix, as systemctl does.
func normalizeUnit(name *string) {
	if *name != "" && !slices.Contains(unitSuffixes, filepath.Ext(*name)) {
		*name += ".service"
	}
}

// normalizeHost converts a host name to lower case and removes a trailing dot.
func normalizeHost(name *string) { *name = strings.ToLower(strings.TrimSuffix(*name, ".")) }

var repeatedSlashes = regexp.MustCompile(`//+`)

// normalizePath removes repeated and trailing slashes.
func normalizePath(path *string) {
	*path = repeatedSlashes.ReplaceAllString(*path, "/")
	if len(*path) > 1 {
		*path = strings.TrimSuffix(*path, "/")
	}
}

// normalizeMount trims slashes from a mount path, such as the trailing slash that "bao secrets
// list" prints.
func normalizeMount(path *string) { *path = strings.Trim(*path, "/") }

// normalizeUser converts "user:" to "user". As with chown, both mean the user's primary group.
func normalizeUser(spec *string) { *spec = strings.TrimSuffix(*spec, ":") }
