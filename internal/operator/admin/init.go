// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"cmp"
	"crypto/x509"
	"net/url"
	"slices"
	"strings"

	semver "github.com/hashicorp/go-version"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
)

// Setup is what an operator can choose in [Init]. Empty fields are found out, or have a default.
type Setup struct {
	AuthPath     string   // of the auth method: auth/tpm
	Addresses    []string // at which hosts reach OpenBao: those that its nodes report
	PKI          string   // mount that signs the certificates of hosts: a new pki_int
	PKIRoot      string   // PEM: its root, if OpenBao does not have it
	CAName       string   // prefix for the names of new CAs
	Domains      []string // a new root is limited to them
	Keylime      bool     // whether Keylime's clients need a CA
	Program      string   // a copy of the plugin, if this machine is not a node
	Installed    bool     // the plugin is installed on nodes that cannot be asked
	VirtualRoots string   // PEM: the roots for TPMs of virtual machines
	ListenerCAs  string   // PEM: CAs of OpenBao's listener to publish besides those in use
}

// Server is the OpenBao that [Init] found.
type Server struct {
	Version             string
	Initialized, Sealed bool

	Seal       string        `json:"type"`
	AutoUnseal bool          `json:"recovery_seal"`
	Threshold  int           `json:"t"`
	Shares     int           `json:"n"`
	Storage    string        `json:"storage_type"`
	Nodes      openbao.Nodes `json:"-"`
}

// initializer makes the plan of [Init].
type initializer struct {
	*Plan
	opts           Setup
	server         Server
	pluginName     string                         // the plugin's name in OpenBao
	current        joindoc.Document               // empty if there is none
	desired        joindoc.Document               // a root is empty if its CA is still to be made
	listenerChains [][]*x509.Certificate          // the chains that OpenBao shows to hosts
	mounts         openbao.Mounts                 // secrets engines
	defaultChains  map[string][]*x509.Certificate // the default CA of each mount, with its chain
	knownCAs       []*x509.Certificate            // all CAs that may be in a chain
	newRootMounts  map[string]string              // the mount of a new CA's root, by the mount of that CA
}

// Init plans what a running OpenBao lacks for a fleet: the plugin, its configuration, CAs, and
// the join document. It restarts nothing. What only a person can do is an error with a hint.
func Init(bao *openbao.Client, opts Setup) (*Plan, Server) {
	bao.Auth, opts.CAName = cmp.Or(opts.AuthPath, openbao.DefaultAuth), cmp.Or(opts.CAName, "Omen")
	i := &initializer{Plan: &Plan{bao: bao}, opts: opts, defaultChains: map[string][]*x509.Certificate{}, newRootMounts: map[string]string{}}
	for _, phase := range []func(){
		i.checkServer, i.checkNodes, i.planAuthMethod, i.findAddresses, i.planConfig, i.planRole,
		i.readCAs, i.planPKI, i.planKeylime, i.checkListeners, i.planDocument,
	} {
		if bao.Err() == nil && !i.deferred {
			phase()
		}
	}
	if opts.CAName != "Omen" && len(i.newRootMounts) == 0 {
		i.note("--ca-name has no effect: the CAs exist already")
	}
	return i.Plan, i.server
}

// minOpenBaoVersion is the first that checks the addresses of a signing request against the role.
const minOpenBaoVersion = "2.6.2"

func (i *initializer) checkServer() {
	i.server = openbao.Get[Server](i.bao.In(""), "sys/seal-status")
	switch s := i.server; {
	case !s.Initialized:
		i.bao.Failf("initialize it: bao operator init", "OpenBao at %s is not initialized", i.bao.Address)
	case s.Sealed && s.AutoUnseal:
		i.bao.Failf("restart it to unseal it: systemctl restart openbao.service", "OpenBao at %s is sealed", i.bao.Address)
	case s.Sealed:
		i.bao.Failf("unseal it: bao operator unseal", "OpenBao at %s is sealed", i.bao.Address)
	case strings.HasPrefix(s.Version, "1.") || i.bao.IsVault(): // OpenBao began with 2.0
		i.bao.Failf("the plugin and omen-agent work with Vault if you write PKI roles and policies by hand; omen needs OpenBao",
			"the server at %s is HashiCorp Vault %s, whose PKI roles cannot limit IP addresses", i.bao.Address, s.Version)
	case isOlder(s.Version, minOpenBaoVersion):
		i.bao.Failf("", "OpenBao at %s has version %s: omen needs %s or newer", i.bao.Address, s.Version, minOpenBaoVersion)
	}
}

// isOlder compares versions such as 2.7.2 and v0.2.0-rc1. Any other text is older than all versions.
func isOlder(version, than string) bool {
	a, errA := semver.NewSemver(version)
	b, errB := semver.NewSemver(than)
	return errB == nil && (errA != nil || a.LessThan(b))
}

// findAddresses decides where hosts reach OpenBao: at the named addresses, else at those of the
// fleet, else at those that the nodes report.
func (i *initializer) findAddresses() {
	const hint = "name the address at which hosts reach it: --address https://HOST:PORT"
	addresses := i.opts.Addresses
	source := openbao.AddressSource{Name: "--address", Change: "correct --address"}
	if len(addresses) == 0 {
		addresses = i.current.Addresses
		source = openbao.PublishedAddress
	}
	if len(addresses) == 0 {
		source = openbao.AddressSource{Name: "OpenBao's api_addr", Change: hint}
		for _, n := range i.server.Nodes.Where(isPublic) {
			addresses = append(addresses, n.Public)
		}
	}
	if len(addresses) == 0 {
		i.bao.Failf(hint+", or set api_addr in the server's configuration",
			"OpenBao's own address is %s, which other hosts cannot reach", i.server.Nodes[0].Public)
	}
	i.desired.Addresses = joindoc.Distinct(addresses)
	for _, address := range i.desired.Addresses {
		if _, err := attest.Audience(address, i.bao.Namespace, i.bao.Auth); err != nil {
			i.bao.Failf(hint, "%q: %w", address, err)
		}
		i.listenerChains = append(i.listenerChains, i.bao.At(address, "").From(source).Served()...)
	}
}

// isPublic reports whether a node's address means that node on other machines too.
func isPublic(n *openbao.Node) bool {
	u, err := url.Parse(strings.ToLower(n.Public))
	return err != nil || !fleet.Everywhere(u.Hostname()) && u.Hostname() != "0.0.0.0" && u.Hostname() != "::"
}

// planConfig gives the auth method its TPM vendors and its addresses.
func (i *initializer) planConfig() {
	config, changed, effects := i.bao.Config(), openbao.Fields{}, []string{}
	set := func(field string, value any, effect string) { changed[field], effects = value, append(effects, effect) }
	if !config.BuiltinRoots && config.HardwareRoots+config.FirmwareRoots+config.VirtualRoots == "" {
		set("builtin_roots", true, "trust the built-in TPM vendors")
	}
	if !strings.Contains(config.VirtualRoots, strings.TrimSpace(i.opts.VirtualRoots)) {
		set("virtual_roots", strings.TrimLeft(config.VirtualRoots+"\n"+i.opts.VirtualRoots, "\n"), "trust the TPMs of these virtual machines")
	}
	audiences := config.Audiences
	for _, address := range i.desired.Addresses {
		audience, _ := attest.Audience(address, i.bao.Namespace, i.bao.Auth) // findAddresses has checked it
		audiences = fleet.Union(audiences, audience)
	}
	if len(audiences) > len(config.Audiences) {
		set("audiences", audiences, "let hosts log in at "+strings.Join(i.desired.Addresses, ", "))
	}
	if len(changed) > 0 {
		i.add(strings.Join(effects, ", "), openbao.Write(i.bao.Auth+"/config", changed))
	}
}

// planRole creates the role by which hosts log in. In an existing one, only options change something.
func (i *initializer) planRole() {
	i.desired.Role = cmp.Or(i.current.Role, "omen")
	role, path, virtual := i.bao.LoginRole(i.desired.Role), i.bao.Auth+"/role/"+i.desired.Role, string(attest.ClassVirtual)
	if role.WayIn == "" {
		fields := openbao.Fields{"way_in": "pending", "pcr_bank": "sha256", "pcrs": "0,1,2,3,4,5,6,7", "token_no_default_policy": true,
			"secure_boot": "monitor"} // refuses no host, and records what each one boots
		if i.opts.VirtualRoots != "" {
			fields["ek_classes"] = []string{string(attest.ClassHardware), string(attest.ClassFirmware), virtual}
		}
		i.add("create the role "+i.desired.Role+" for hosts; new hosts wait until you approve them", openbao.Write(path, fields))
	} else if i.opts.VirtualRoots != "" && !slices.Contains(role.Classes, virtual) {
		i.add("let virtual machines log in with the role "+i.desired.Role, openbao.Write(path, openbao.Fields{"ek_classes": append(role.Classes, virtual)}))
	}
}
