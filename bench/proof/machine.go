// SPDX-License-Identifier: Apache-2.0

package proof

import (
	"context"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/tpmsim"
)

// Audience identifies the server that the proofs are addressed to.
const Audience = "https://bao.example.org:8200||auth/tpm"

// A Machine is a host with a software TPM that has booted with a given event log.
type Machine struct {
	Root, Issuer *x509.Certificate // CA certificates of the TPM's vendor
	Log          []byte            // raw event log, as the firmware provides it

	tpm *tpmsim.TPM
	dir string
}

// Boot creates a software TPM that is certified by a new vendor CA, and extends its PCRs with each
// event in log.
func Boot(log []byte) (m *Machine, err error) {
	dir, err := os.MkdirTemp("", "proof")
	if err != nil {
		return nil, err
	}
	m = &Machine{Log: log, dir: dir}
	defer func() {
		if err != nil {
			err = errors.Join(err, m.Close())
		}
	}()
	vendor, err := tpmsim.NewCA(filepath.Join(dir, "vendor"))
	if err != nil {
		return m, err
	}
	m.Root, m.Issuer = vendor.Root(), vendor.Issuer()
	state, err := vendor.Manufacture("bench")
	if err != nil {
		return m, err
	}
	if m.tpm, err = state.Start(tpmsim.Options{}); err != nil {
		return m, err
	}
	if err := m.tpm.Replay(log); err != nil {
		return m, err
	}
	return m, os.WriteFile(m.logFile(), log, 0o600)
}

func (m *Machine) logFile() string { return filepath.Join(m.dir, "log") }

// Close stops the TPM and removes its state.
func (m *Machine) Close() error {
	var stopErr error
	if m.tpm != nil {
		stopErr = m.tpm.Stop()
	}
	return errors.Join(stopErr, os.RemoveAll(m.dir))
}

// openProver opens the agent's prover on this machine's TPM.
func (m *Machine) openProver(ctx context.Context) (*host.Prover, error) {
	return host.Open(ctx, host.Config{Device: m.tpm.Device(), EK: "rsa2048", EventLog: m.logFile()})
}
