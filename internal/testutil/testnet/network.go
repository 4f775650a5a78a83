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

// Domain is the DNS domain of all hosts.
const Domain = "funlab.casa"

// Names and addresses of the two hosts that the scenarios use.
const (
	Spire   = "spire"
	SpireIP = "10.10.2.62"
	Auth    = "auth"
	AuthIP  = "10.10.2.70"
)

// A Network is a set of hosts on one private network, one of which may run OpenBao. Several
// goroutines may add hosts and watch logs concurrently, but each host must be used by only one
// goroutine.
type Network struct {
	Tools Tools
	Bao   *OpenBao // nil until OpenBao is started

	sandbox         sandbox
	dir             string // this network's directory on the sandbox's tmpfs
	tpmVendor       *tpmsim.CA
	listenerCA      *listenerca.Authority
	rootPEM         []byte // root CA for servers; nil until OpenBao has created it
	intermediatePEM []byte
	clientsPEM      []byte // root CA for Keylime's client certificates

	mu    sync.Mutex // guards the fields below, and /etc/hosts on all hosts
	hosts []*Host
	logs  []logFile
}

type logFile struct {
	host *Host
	path string
}

// New creates a network without hosts. The program must be inside the sandbox that [Enter] creates.
func New() (*Network, error) {
	box, err := currentSandbox()
	if err != nil {
		return nil, err
	}
	tools, err := FindTools()
	if err != nil {
		return nil, err
	}
	n := &Network{Tools: tools, sandbox: box}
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

// AddHost starts a host with its own TPM, the keylime and openbao users, and the programs under
// test in /usr/bin. It also updates /etc/hosts on all hosts.
func (n *Network) AddHost(ctx context.Context, name, address string) (*Host, error) {
	if err := addAddress(address); err != nil {
		return nil, err
	}
	return n.addHost(ctx, name, address, 0)
}

func (n *Network) addHost(ctx context.Context, name, address string, cloneFlags uintptr) (*Host, error) {
	h, err := startHost(n.dir, name, address, cloneFlags)
	if err != nil {
		return nil, err
	}
	if err := n.registerHost(h); err != nil {
		return nil, err
	}
	if err := h.addUsers(ctx); err != nil {
		return nil, fmt.Errorf("prepare host %s: %w", name, err)
	}
	if err := h.installPrograms(ctx, n.Tools); err != nil {
		return nil, fmt.Errorf("prepare host %s: %w", name, err)
	}
	if err := h.MkdirAll("/etc/omen-agent", 0o755); err != nil {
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

// registerHost adds h to the network and rewrites /etc/hosts on all hosts.
func (n *Network) registerHost(h *Host) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.hosts = append(n.hosts, h)
	var errs error
	for _, host := range n.hosts {
		errs = errors.Join(errs, host.writeHostFiles(n.etcHosts()))
	}
	return errs
}

// startTPM creates a software TPM for h and starts it.
func (n *Network) startTPM(h *Host) error {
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

// Host returns the host with the given name, or nil if it does not exist.
func (n *Network) Host(name string) *Host {
	for _, h := range n.Hosts() {
		if h.Name == name {
			return h
		}
	}
	return nil
}

// Hosts returns all hosts in the order in which they were added.
func (n *Network) Hosts() []*Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.hosts)
}

// VendorRoot returns the root certificate of the simulated TPM vendor.
func (n *Network) VendorRoot() *x509.Certificate { return n.tpmVendor.Root() }

// VendorIssuer returns the vendor's intermediate certificate, which signs the EK certificates.
func (n *Network) VendorIssuer() *x509.Certificate { return n.tpmVendor.Issuer() }

// RootPEM returns the root CA for server certificates. It returns nil until OpenBao has been
// started.
func (n *Network) RootPEM() []byte { return n.rootPEM }

// IntermediatePEM returns the intermediate CA at pki_int, which signs server certificates. It
// returns nil until OpenBao has been started.
func (n *Network) IntermediatePEM() []byte { return n.intermediatePEM }

// ClientRootPEM returns the root CA for Keylime's client certificates.
func (n *Network) ClientRootPEM() []byte { return n.clientsPEM }

// Close kills all processes on all hosts and removes their files.
func (n *Network) Close() error {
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

// WatchLog adds a log file on h to the output of [Network.TailLogs].
func (n *Network) WatchLog(h *Host, path string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.logs = append(n.logs, logFile{h, path})
}

// TailLogs returns the last lines of every watched log, for diagnosing a failure.
func (n *Network) TailLogs(lines int) string {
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

func (n *Network) etcHosts() string {
	var out strings.Builder
	out.WriteString("127.0.0.1 localhost\n::1 localhost\n")
	for _, h := range n.hosts {
		fmt.Fprintf(&out, "%s %s %s\n", h.IP, h.FQDN(), h.Name)
	}
	return out.String()
}
