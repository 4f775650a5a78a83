// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"cmp"
	"crypto/x509"
	"path"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/program"
)

// Observed is what OpenBao has of a fleet at one revision.
type Observed struct {
	openbao.Fleet
	Time        time.Time // of the reading
	Hosts       map[string]openbao.Host
	Booted      map[string]*bootpolicy.State   // the last boot of hosts with boot = "enforce"
	Roles       map[string]*pkirole.Role       // PKI roles of hosts, by path
	Policies    map[string]string              // by host
	Authorities map[string][]*x509.Certificate // the CA of each mount, with its chain
	Installed   map[string]*x509.Certificate   // what hosts report, by serial number, if OpenBao keeps it
	Earlier     map[string]*joindoc.Document   // other documents that hosts report, by digest, if OpenBao keeps them
	EKClasses   []string                       // that the hosts' role accepts; only read if the file has an uncertified TPM
	KV          openbao.KV                     // is only read if the file has secrets
	Values      map[string]bool                // whether a path below kv/ has a value, as far as it was asked and answered

	// Keylime is only read if the file has Keylime hosts. KeylimeUnsupported is set if the plugin is too old for that.
	Keylime            *Attestations
	KeylimeUnsupported bool

	// KnownRoots returns the fingerprints of the roots in all stored join documents.
	KnownRoots func() []string
}

// NewObserved returns a fleet without hosts.
func NewObserved(f openbao.Fleet) *Observed {
	return &Observed{
		Fleet: f, Hosts: map[string]openbao.Host{}, Booted: map[string]*bootpolicy.State{},
		Roles: map[string]*pkirole.Role{}, Policies: map[string]string{}, Authorities: map[string][]*x509.Certificate{},
		Installed: map[string]*x509.Certificate{}, Earlier: map[string]*joindoc.Document{}, Values: map[string]bool{},
		Keylime: NewAttestations(nil), KnownRoots: func() []string { return nil },
	}
}

// Owners returns the host of each enrolled TPM.
func (o *Observed) Owners() map[attest.TPMID]string {
	owners := map[attest.TPMID]string{}
	for name, record := range o.Hosts {
		for _, id := range record.TPMIDs {
			owners[id] = name
		}
	}
	return owners
}

// Enrol returns the change that makes a host of a TPM.
func (o *Observed) Enrol(host string, id attest.TPMID) openbao.Change {
	return openbao.Write(o.hostPath(host), openbao.Fields{"tpm_ids": string(id), "roles": o.Role})
}

func (o *Observed) hostPath(host string) string { return o.AuthPath + "/host/" + host }

// mountFor returns the PKI mount that signs a certificate, or "" if the fleet has none for it.
func (o *Observed) mountFor(c program.Certificate) string { return mountInDocument(&o.Document, c) }

func mountInDocument(d *joindoc.Document, c program.Certificate) string {
	if c.Keylime && c.Usage == program.Client {
		return cmp.Or(d.KeylimeClients, new(joindoc.Mount)).Path
	}
	return d.PKI.Path
}

// MountOf returns the PKI mount that signs the certificate of that name.
func (o *Observed) MountOf(name string) string { return MountOf(&o.Document, name) }

// MountOf returns the PKI mount of a join document that signs the certificate of that name.
func MountOf(d *joindoc.Document, name string) string {
	cert, _ := program.ByName(name)
	return cmp.Or(mountInDocument(d, cert), d.PKI.Path)
}

func (o *Observed) rolePath(c Certificate) string {
	return o.mountFor(c.Certificate) + "/roles/" + c.Role(c.Host)
}

// roleOwner returns the host that a PKI role is named after.
func roleOwner(rolePath string) string {
	host, _, _ := strings.Cut(path.Base(rolePath), ".")
	return host
}
