// SPDX-License-Identifier: Apache-2.0

package joindoc

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"fmt"
	"regexp"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/util/lazyregexp"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/x509util"
	"funlab.casa/omen/issuer"
)

const (
	// MaxSize is the maximum size of an encoded document in bytes.
	MaxSize = 64 << 10
	// Version is the only version of the document format that this package reads and writes.
	Version = 1

	maxAddresses = 16
	maxRoots     = 4 // roots per mount; a CA rotation needs several
)

// A host stores its join document, and the CA certificates from it, in a directory next to
// agent.toml.
const (
	DirName         = "joined"
	FileName        = "document.json"
	JoiningFileName = "joining.json" // used instead of FileName until the first join finishes
)

// Document holds the information that a host needs before it can log in to OpenBao.
type Document struct {
	Version        int      `json:"version"`
	Addresses      []string `json:"addresses"` // URLs in the format https://host:port
	TLSServerName  string   `json:"tls_server_name,omitempty"`
	Namespace      string   `json:"namespace,omitempty"`
	AuthPath       string   `json:"auth_path"` // in the format auth/<mount>
	Role           string   `json:"role"`
	ServerCA       string   `json:"server_ca"` // PEM-encoded CAs that verify OpenBao's listener
	PKI            Mount    `json:"pki"`
	KeylimeClients *Mount   `json:"keylime_clients,omitempty"` // mount that issues Keylime client certificates
}

// Mount describes a PKI mount and the root CAs that its certificates chain to.
type Mount struct {
	Path string `json:"path"`
	Root string `json:"root"` // one or more PEM-encoded certificates
}

// Roots returns the root CAs of the mount. The document must have been validated. During a CA
// rotation, the next CA is the last element.
func (m Mount) Roots() []*x509.Certificate {
	roots, _ := pemutil.ParseCertificates([]byte(m.Root)) // cannot fail for a validated document
	return roots
}

// RootsForChain returns the roots of the mount that a CA chain leads to. The first element of chain
// is the issuing CA. During a CA rotation, a cross-signed certificate in the chain also leads to
// the previous root.
func (m Mount) RootsForChain(chain []*x509.Certificate) []*x509.Certificate {
	return slices.DeleteFunc(m.Roots(), func(root *x509.Certificate) bool {
		return len(chain) == 0 || !ChainsTo(chain[0], root, chain)
	})
}

// ChainsTo reports whether ca is root itself, or chains to root through the CAs in known. It
// verifies only signatures, and ignores validity periods and constraints.
func ChainsTo(ca, root *x509.Certificate, known []*x509.Certificate) bool {
	queue := []*x509.Certificate{ca}
	for i := 0; i < len(queue); i++ {
		if issuer.SignedBy(queue[i], root) {
			return true
		}
		for _, parent := range known {
			if !slices.ContainsFunc(queue, parent.Equal) && issuer.SignedBy(queue[i], parent) {
				queue = append(queue, parent)
			}
		}
	}
	return false
}

// ServerCAs returns the CAs that hosts use to verify OpenBao's listener. The document must have
// been validated.
func (d *Document) ServerCAs() []*x509.Certificate {
	cas, _ := pemutil.ParseCertificates([]byte(d.ServerCA)) // cannot fail for a validated document
	return cas
}

// PKIMounts returns the mount that issues host certificates, followed by the mount for Keylime's
// clients if the document has one.
func (d *Document) PKIMounts() []*Mount {
	if d.KeylimeClients == nil {
		return []*Mount{&d.PKI}
	}
	return []*Mount{&d.PKI, d.KeylimeClients}
}

var (
	mountPathPattern  = regexp.MustCompile(`^[A-Za-z0-9_-]+(/[A-Za-z0-9_-]+)*$`)
	roleNamePattern   = lazyregexp.New(`^[a-z0-9_]([a-z0-9_.-]{0,126}[a-z0-9_])?$`)
	serverNamePattern = lazyregexp.New(`^[A-Za-z0-9]([A-Za-z0-9.-]{0,251}[A-Za-z0-9])?$`)
)

// Digest returns the hex SHA-256 digest of an encoded document. Hosts request a document by its
// digest.
func Digest(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:])
}

// Encode validates the document and returns it as JSON.
func (d Document) Encode() ([]byte, error) {
	d.Version = Version
	if err := d.check(); err != nil {
		return nil, err
	}
	data, err := json.MarshalIndent(d, "", "  ")
	if err == nil && len(data) > MaxSize {
		err = fmt.Errorf("join document has %d bytes, but at most %d are allowed", len(data), MaxSize)
	}
	return data, err
}

// Parse decodes and validates a document. The caller must have verified its digest. Parse rejects
// unknown versions and fields, because a later version may add something that is not safe to
// ignore.
func Parse(data []byte) (*Document, error) {
	if len(data) > MaxSize {
		return nil, fmt.Errorf("join document has more than %d bytes", MaxSize)
	}
	var head struct{ Version int }
	if err := json.Unmarshal(data, &head); err != nil {
		return nil, fmt.Errorf("join document: %w", err)
	}
	if head.Version != Version {
		return nil, fmt.Errorf("join document has version %d, but this program supports only version %d", head.Version, Version)
	}
	d := new(Document)
	if err := jsonv2.Unmarshal(data, d, jsonv2.RejectUnknownMembers(true)); err != nil {
		return nil, fmt.Errorf("join document: %w", err)
	}
	return d, d.check()
}

// DedupAddresses removes duplicates from addresses, comparing them in canonical form. Duplicates
// occur because version 0.2.0 listed a load balancer's address once for each node behind it.
func DedupAddresses(addresses []string) []string {
	var distinct []string
	seen := map[string]bool{}
	for _, address := range addresses {
		key := addressKey(address)
		if !seen[key] {
			seen[key] = true
			distinct = append(distinct, address)
		}
	}
	return distinct
}

// addressKey returns a string that is equal for all spellings of an address.
func addressKey(address string) string {
	key, err := attest.Audience(address, "", "auth/any")
	if err != nil {
		return address // keep an invalid address; validation rejects it later
	}
	return key
}

func (d *Document) check() error {
	if len(d.Addresses) == 0 || len(d.Addresses) > maxAddresses {
		return fmt.Errorf("join document has %d addresses, expected 1 to %d", len(d.Addresses), maxAddresses)
	}
	for _, address := range d.Addresses {
		if _, err := attest.Audience(address, d.Namespace, d.AuthPath); err != nil {
			return fmt.Errorf("join document: address %q: %w", address, err)
		}
	}
	switch {
	case !mountPathPattern.MatchString(d.AuthPath):
		return fmt.Errorf("join document: invalid auth_path %q", d.AuthPath)
	case !roleNamePattern.MatchString(d.Role):
		return fmt.Errorf("join document: invalid role %q", d.Role)
	case d.TLSServerName != "" && !serverNamePattern.MatchString(d.TLSServerName):
		return fmt.Errorf("join document: invalid tls_server_name %q", d.TLSServerName)
	}
	if _, err := pemutil.ParseCertificates([]byte(d.ServerCA)); err != nil {
		return fmt.Errorf("join document: server_ca: %w", err)
	}
	if d.KeylimeClients != nil {
		if err := d.KeylimeClients.check("keylime_clients"); err != nil {
			return err
		}
	}
	return d.PKI.check("pki")
}

func (m Mount) check(name string) error {
	if !mountPathPattern.MatchString(m.Path) {
		return fmt.Errorf("join document: %s: invalid path %q", name, m.Path)
	}
	roots, err := pemutil.ParseCertificates([]byte(m.Root))
	if err != nil {
		return fmt.Errorf("join document: %s: root: %w", name, err)
	}
	if len(roots) > maxRoots {
		return fmt.Errorf("join document: %s has %d roots, but at most %d are allowed", name, len(roots), maxRoots)
	}
	for _, root := range roots {
		if !x509util.IsSelfSignedCA(root) {
			return fmt.Errorf("join document: %s: %s is not a root CA", name, root.Subject)
		}
	}
	return nil
}
