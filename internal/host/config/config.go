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

// DefaultPath is where the agent looks for its configuration.
const DefaultPath = "/etc/omen-agent/agent.toml"

// Config is agent.toml, checked and with its defaults filled in.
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

	trustProfile string // see [Config.SystemTrust]

	path string // of agent.toml, and what it says: for faults
	text []byte
}

// OpenBao says where the server is and as what to log in.
type OpenBao struct {
	Addresses     Names  `toml:"addresses"` // https://host:port, tried in this order
	CAFile        string `toml:"ca_file"`   // PEM, the only trust for these addresses
	AuthPath      string `toml:"auth_path"` // "auth/tpm"
	Role          string `toml:"role"`
	Namespace     string `toml:"namespace"`
	TLSServerName string `toml:"tls_server_name"`
	WantedName    string `toml:"wanted_name"` // a remark for whoever approves new hosts
}

// NoCertificate is the value of ek_certificate for a TPM without a certificate.
const NoCertificate = "none"

// TPM says which TPM and what of it to use.
type TPM struct {
	Device              string `toml:"device"`           // a device node, unix:PATH or tcp:HOST:PORT
	EK                  string `toml:"ek"`               // "auto", "rsa2048", "p256" or "p384"
	EKCertificate       string `toml:"ek_certificate"`   // file, DER or PEM; NoCertificate; "" is the TPM's own
	EKIntermediates     string `toml:"ek_intermediates"` // file, PEM
	EventLog            string `toml:"event_log"`
	OwnerAuthFile       string `toml:"owner_auth_file"`
	EndorsementAuthFile string `toml:"endorsement_auth_file"`
}

// Seal says in which state of the machine a sealed key comes back at boot.
type Seal struct {
	Policy string `toml:"policy"` // "pcr", or "none": any state
	Bank   string `toml:"pcr_bank"`
	PCRs   []int  `toml:"pcrs"`
}

// PKI says who signs and which root every chain must reach.
type PKI struct {
	Path   string `toml:"path"`   // mount, "pki_int"
	Anchor string `toml:"anchor"` // PEM file of the root, or of several while a CA is replaced
}

// Certificate is one certificate to keep.
type Certificate struct {
	Name         string    `toml:"name"`
	Profile      string    `toml:"profile"`
	ForUsage     string    `toml:"usage"` // of profile general: Server, Client or Both
	CommonName   string    `toml:"common_name"`
	DNS          Names     `toml:"dns"`
	IP           Addresses `toml:"ip"`
	URI          string    `toml:"uri"`        // a SPIFFE ID
	Key          string    `toml:"key"`        // "tpm", "sealed", "file" or "auto"
	LoadsTSS2    bool      `toml:"loads_tss2"` // what reads the key can use one in the TPM
	TTL          Duration  `toml:"ttl"`
	Path         string    `toml:"path"`   // instead of pki.path
	Role         string    `toml:"role"`   // instead of <host>.<usage>
	Anchor       string    `toml:"anchor"` // instead of pki.anchor
	Mode         string    `toml:"mode"`   // "drop-in" or "edit", which mean the same
	Agents       Names     `toml:"agents"` // Keylime agent UUIDs that verify asks about
	AgentVersion string    `toml:"agent_version"`
	// Where the CAs of this certificate are to be found by others: as PEM, and as
	// the bundle of the trust domain of URI (SPIFFE Trust Domain and Bundle).
	BundleFile       string  `toml:"bundle_file"`
	SPIFFEBundleFile string  `toml:"spiffe_bundle_file"`
	Files            Files   `toml:"files"` // of profile general
	Service          Service `toml:"service"`

	programName   string   // that agent.toml has for profile general; "" for none
	program       *Program // that the word stands for
	profileErr    error    // why the profile stands for nothing
	namesFromRole bool     // see [Certificate.NamesFromRole]

	ttlFromRole bool // see [Certificate.TTLFromRole]
}

// Service says what the profile cannot look up by itself.
type Service struct {
	Unit    string   `toml:"unit"`
	Start   []string `toml:"start"`
	User    string   `toml:"user"`
	Log     string   `toml:"log"`
	PIDFile string   `toml:"pid_file"`
	Probe   string   `toml:"probe"` // host:port
	// Of profile general: how the program gets to its new certificate.
	Action  string   `toml:"action"`  // Restart, Reload or NoAct
	Reload  []string `toml:"reload"`  // command
	Signal  string   `toml:"signal"`  // "HUP", "USR1" or "USR2", to the process in PIDFile
	Program string   `toml:"program"` // base name of what PIDFile names
}

// Boot says what a boot waits for.
type Boot struct {
	// Hold is for how long at most services wait for certificates that can serve.
	Hold *Duration `toml:"hold"`
}

// How long a boot is held.
const (
	defaultHold = 90 * time.Second
	maxHold     = 8 * time.Minute // TimeoutStartSec= of our unit is longer
)

// DefaultClientPath is the usual PKI mount of Keylime's clients.
const DefaultClientPath = "pki_keylime_clients"

// Keylime names the CAs that Keylime's services trust besides those of this host's certificates.
type Keylime struct {
	ClientCA string `toml:"client_ca"` // PEM file: roots that clients are verified by
	ServerCA string `toml:"server_ca"` // PEM file: roots, and intermediates, that servers are verified by
	Readers  Names  `toml:"readers"`   // units and files of cron that name the folder of the certificates and only read there
	// ClientPath is the PKI mount that announces a successor of the roots in ClientCA.
	ClientPath string `toml:"client_path"`
	Quarantine bool   `toml:"quarantine"` // quarantine the hosts that the verifier fails
	// PollInterval is the time between two polls of the verifier, on a host with the tenant's certificate.
	PollInterval *Duration `toml:"poll_interval"`

	// The settings that a join command passes on from fleet.toml: see [Keylime.Attestation].
	Registrar    string `toml:"registrar"`
	Verifier     string `toml:"verifier"`
	Address      string `toml:"address"`
	Mode         string `toml:"mode"`
	AgentVersion string `toml:"agent_version"` // unless the agent's certificate has its own
}

// applyDefaults puts the defaults of an absent key in place.
func (c *Config) applyDefaults() {
	c.normalize()
	setDefault(&c.OpenBao.AuthPath, "auth/tpm")
	setDefault(&c.TPM.Device, "/dev/tpmrm0")
	setDefault(&c.TPM.EK, "auto")
	setDefault(&c.TPM.EventLog, "/sys/kernel/security/tpm0/binary_bios_measurements")
	if setDefault(&c.Seal.Policy, "pcr"); c.Seal.Policy == "pcr" {
		setDefault(&c.Seal.Bank, "sha256")
		if c.Seal.PCRs == nil {
			c.Seal.PCRs = []int{7}
		}
	}
	setDefault(&c.Keylime.PollInterval, &Duration{defaultPollInterval})
	setDefault(&c.Boot.Hold, &Duration{defaultHold})
	if c.WorkloadAPI.On() {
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
		if cert.Usage() == Root {
			continue // nothing is issued
		}
		setDefault(&cert.Path, c.PKI.Path)
		setDefault(&cert.Key, "sealed")
		cert.ttlFromRole = cert.TTL.Duration == 0
		setDefault(&cert.TTL.Duration, pkirole.DefaultTTL)
	}
}

func setDefault[T comparable](field *T, value T) { *field = cmp.Or(*field, value) }

// normalize normalises values that have several spellings.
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

// unitSuffixes are the endings of units (systemd.unit(5)).
var unitSuffixes = []string{".service", ".socket", ".device", ".mount", ".automount", ".swap", ".target", ".path", ".timer", ".slice", ".scope"}

// normalizeUnit adds ".service" to a name without a type, as systemctl does.
func normalizeUnit(name *string) {
	if *name != "" && !slices.Contains(unitSuffixes, filepath.Ext(*name)) {
		*name += ".service"
	}
}

// normalizeHost removes upper case and a final dot, which mean nothing in a host name.
func normalizeHost(name *string) { *name = strings.ToLower(strings.TrimSuffix(*name, ".")) }

var repeatedSlashes = regexp.MustCompile(`//+`)

// normalizePath removes double and final slashes.
func normalizePath(path *string) {
	if *path = repeatedSlashes.ReplaceAllString(*path, "/"); len(*path) > 1 {
		*path = strings.TrimSuffix(*path, "/")
	}
}

// normalizeMount removes the slash that bao secrets list prints behind a mount.
func normalizeMount(path *string) { *path = strings.Trim(*path, "/") }

// normalizeUser reads "user:" as the user with the primary group, as chown does.
func normalizeUser(spec *string) { *spec = strings.TrimSuffix(*spec, ":") }
