// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"funlab.casa/omen/internal/testutil/listenerca"
	"funlab.casa/omen/tpmsim"
)

// Domain is the domain of every host.
const Domain = "funlab.casa"

// The hosts of the story and their addresses.
const (
	Spire   = "spire"
	SpireIP = "10.10.2.62"
	Auth    = "auth"
	AuthIP  = "10.10.2.70"
)

// A World is a set of hosts on one private network, and the OpenBao of one of
// them. Hosts may be added, and logs watched, by several goroutines; each host is
// one goroutine's.
type World struct {
	Tools Tools
	Bao   *OpenBao // nil until StartOpenBao

	sandbox         sandbox
	dir             string // of this world, in memory
	tpmVendor       *tpmsim.CA
	listenerCA      *listenerca.Authority
	rootPEM         []byte // of the Book of Omens, PEM, once OpenBao has made it
	intermediatePEM []byte
	clientsPEM      []byte // root of Keylime's client certificates

	mu    sync.Mutex // guards what follows, and /etc/hosts of all hosts
	hosts []*Host
	logs  []logFile
}

type logFile struct {
	host *Host
	path string
}

// New makes an empty world. The program must be inside [Enter]'s namespaces.
func New() (*World, error) {
	box, err := currentSandbox()
	if err != nil {
		return nil, err
	}
	tools, err := FindTools()
	if err != nil {
		return nil, err
	}
	n := &World{Tools: tools, sandbox: box}
	if n.dir, err = os.MkdirTemp(box.dir, "w"); err != nil {
		return nil, err
	}
	if err := os.Chmod(n.dir, 0o711); err != nil {
		return nil, err
	}
	if n.listenerCA, err = listenerca.New("Fun Lab server CA"); err != nil {
		return nil, err
	}
	if n.tpmVendor, err = tpmsim.NewCA(filepath.Join(n.dir, "vendor")); err != nil {
		return nil, err
	}
	return n, nil
}

// AddHost starts a host with a TPM of its own, the users Keylime and OpenBao
// need, the programs under test in /usr/bin, and every host's name in
// /etc/hosts.
func (n *World) AddHost(ctx context.Context, name, address string) (*Host, error) {
	if err := addAddress(address); err != nil {
		return nil, err
	}
	return n.addHost(ctx, name, address, 0)
}

func (n *World) addHost(ctx context.Context, name, address string, cloneFlags uintptr) (*Host, error) {
	h, err := startHost(n.dir, name, address, cloneFlags)
	if err != nil {
		return nil, err
	}
	if err := n.registerHost(h); err != nil {
		return nil, err
	}
	if err := errors.Join(h.addUsers(ctx), h.installPrograms(ctx, n.Tools), h.MkdirAll("/etc/omen-agent", 0o755)); err != nil {
		return nil, fmt.Errorf("prepare host %s: %w", name, err)
	}
	if err := h.WriteFile(BaoCAFile, n.listenerCA.PEM(), 0o644); err != nil {
		return nil, err
	}
	if n.rootPEM != nil {
		if err := n.writeRoots(h); err != nil {
			return nil, err
		}
	}
	return h, n.startTPM(h)
}

// registerHost has every host know the new one's name.
func (n *World) registerHost(h *Host) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.hosts = append(n.hosts, h)
	var errs error
	for _, host := range n.hosts {
		errs = errors.Join(errs, host.writeHostFiles(n.etcHosts()))
	}
	return errs
}

// startTPM manufactures the host's TPM and switches it on.
func (n *World) startTPM(h *Host) error {
	state, err := n.tpmVendor.Manufacture(h.Name)
	if err != nil {
		return err
	}
	dir := filepath.Join(n.dir, "tpm", h.Name)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	h.TPM, err = state.Start(tpmsim.Options{Dir: dir})
	return err
}

// Host is the host of that name, nil if there is none.
func (n *World) Host(name string) *Host {
	for _, h := range n.Hosts() {
		if h.Name == name {
			return h
		}
	}
	return nil
}

// Hosts are all hosts, in the order they came.
func (n *World) Hosts() []*Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.hosts)
}

// VendorRoot and VendorIssuer are the certificates of whoever made the TPMs.
func (n *World) VendorRoot() *x509.Certificate { return n.tpmVendor.Root() }

// VendorIssuer signs EK certificates; VendorRoot signed it.
func (n *World) VendorIssuer() *x509.Certificate { return n.tpmVendor.Issuer() }

// RootPEM is the root of the Book of Omens, IntermediatePEM what signs leaves;
// both are empty until StartOpenBao.
func (n *World) RootPEM() []byte { return n.rootPEM }

// IntermediatePEM is the certificate of pki_int.
func (n *World) IntermediatePEM() []byte { return n.intermediatePEM }

// ClientsPEM is the root that Keylime's client certificates come from.
func (n *World) ClientsPEM() []byte { return n.clientsPEM }

// Close ends every host and every process on it, and drops their files.
func (n *World) Close() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	errs := make([]error, len(n.hosts))
	var wg sync.WaitGroup
	for i, h := range n.hosts {
		wg.Go(func() { errs[i] = h.close() })
	}
	wg.Wait()
	n.hosts = nil
	return errors.Join(append(errs, os.RemoveAll(n.dir))...)
}

// Watch names a log that Logs shows.
func (n *World) Watch(h *Host, path string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.logs = append(n.logs, logFile{h, path})
}

// Logs is the end of every watched log, n lines each, for a person who wants
// to know what went wrong.
func (n *World) Logs(lines int) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	var out strings.Builder
	for _, log := range n.logs {
		text, err := log.host.ReadFile(log.path)
		if err != nil || len(text) == 0 {
			continue
		}
		fmt.Fprintf(&out, "--- %s:%s\n%s\n", log.host.Name, log.path, lastLines(string(text), lines))
	}
	return out.String()
}

func (n *World) etcHosts() string {
	var out strings.Builder
	out.WriteString("127.0.0.1 localhost\n::1 localhost\n")
	for _, h := range n.hosts {
		fmt.Fprintf(&out, "%s %s %s\n", h.IP, h.FQDN(), h.Name)
	}
	return out.String()
}
