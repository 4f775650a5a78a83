// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/safefs"
)

// ekCertificateName is the file next to agent.toml that holds the EK certificate from the TPM's
// vendor.
const ekCertificateName = "ek-certificate.der"

// ekEdits returns the edits that agent.toml needs if the host was admitted without an EK
// certificate.
func (j *Join) ekEdits() []tableEdit {
	if !j.noEKCert {
		return nil
	}
	return []tableEdit{noEKCertificateEdit()}
}

func noEKCertificateEdit(more ...keyEdit) tableEdit {
	return tableEdit{name: "tpm", keys: append([]keyEdit{{"ek_certificate", config.NoEKCertificate}, {"ek_intermediates", ""}}, more...)}
}

// SetEKCertificate sets ek_certificate in agent.toml for a TPM that stores no EK certificate. It
// saves the DER certificate next to agent.toml, or sets "none" if der is nil. It rejects a
// certificate for a different TPM, and never replaces an existing setting.
func (j *Join) SetEKCertificate(ctx context.Context, der []byte) error {
	h, err := j.inspectHost(ctx, true)
	if err != nil {
		return err
	}
	defer h.close()
	identity, err := identify(ctx, h.config.tpm)
	if err != nil {
		return err
	}
	if !identity.CertificateMissing {
		return fmt.Errorf("the TPM has an EK certificate, or %s already sets ek_certificate", j.ConfigPath)
	}
	// Set the EK type explicitly. Otherwise a host whose TPM was replaced would keep using the old
	// TPM's key type.
	edit := noEKCertificateEdit(keyEdit{"ek", identity.EK})
	if der != nil {
		if edit, err = h.saveEKCertificate(ctx, der); err != nil {
			return err
		}
	}
	text, err := applyEdits(h.config.text, edit)
	if err != nil {
		return fmt.Errorf("cannot add ek_certificate to %s: %w", j.ConfigPath, err)
	}
	if err := h.dir.replaceFile(h.dir.configName, []byte(text), h.config.mode); err != nil {
		return err
	}
	if h.stage != stageJoined || h.renewer == nil {
		return nil
	}
	return h.renewer.restore(ctx)
}

// saveEKCertificate writes the EK certificate to a file, and returns the edit that points
// agent.toml to that file. If the certificate does not match the TPM's EK, it removes the file and
// returns an error.
func (h *hostState) saveEKCertificate(ctx context.Context, der []byte) (tableEdit, error) {
	if err := h.dir.replaceFile(ekCertificateName, der, 0o644); err != nil {
		return tableEdit{}, err
	}
	tpm := h.config.tpm
	tpm.EKCertificate = filepath.Join(h.dir.Path(), ekCertificateName)
	if _, err := identify(ctx, tpm); err != nil {
		removeErr := h.dir.Remove(ekCertificateName)
		return tableEdit{}, errors.Join(err, removeErr)
	}
	return tableEdit{name: "tpm", keys: []keyEdit{{"ek_certificate", tpm.EKCertificate}}}, nil
}

func identify(ctx context.Context, tpm config.TPM) (*agent.Identity, error) {
	return agent.Identify(ctx, &tpm, attest.Selection{Bank: defaultPCRBank, PCRs: []int{0}})
}

// replaceFile atomically and durably writes a file in the directory of agent.toml.
func (d *configDir) replaceFile(name string, content []byte, mode uint32) error {
	group, err := d.groupOf(name)
	if err != nil {
		return err
	}
	if err := d.Replace(safefs.File{Name: name, Mode: mode, UID: os.Geteuid(), GID: group, Content: content}); err != nil {
		return err
	}
	return d.Sync()
}
