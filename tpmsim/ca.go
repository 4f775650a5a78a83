// SPDX-License-Identifier: Apache-2.0

package tpmsim

import (
	"bytes"
	"context"
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"sync"
	"time"
)

// InstallHint is the shell command that installs swtpm and its tools.
const InstallHint = "apt-get install -y swtpm swtpm-tools"

// ErrNotInstalled means that one of the swtpm programs is missing. Its message includes
// [InstallHint].
var ErrNotInstalled = errors.New("swtpm is not installed, try: " + InstallHint)

// A CA simulates a TPM vendor. It is a private swtpm-localca instance in one directory, with an
// RSA-3072 root and issuing certificate.
type CA struct {
	dir    string
	root   *x509.Certificate
	issuer *x509.Certificate
	mu     sync.Mutex // guards swtpm_localca's serial number file
}

// NewCA creates a CA in dir, or opens the CA that already exists there. It creates the directory if
// necessary. The CA's private keys are for testing only, and must not be trusted in production.
func NewCA(dir string) (*CA, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	if err = os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	ca := &CA{dir: dir}
	if err = ca.configure(); err != nil {
		return nil, err
	}
	if err = ca.ensureKeys(); err != nil {
		return nil, err
	}
	if ca.root, err = readCertificate(ca.path(rootFile)); err != nil {
		return nil, err
	}
	ca.issuer, err = readCertificate(ca.path(issuerFile))
	return ca, err
}

// File names in the CA's directory, as used by swtpm_localca and swtpm_setup.
const (
	rootFile    = "swtpm-localca-rootca-cert.pem"
	issuerFile  = "issuercert.pem"
	keyFile     = "signkey.pem"
	setupFile   = "swtpm_setup.conf"
	localcaFile = "swtpm-localca.conf"
	optionsFile = "swtpm-localca.options"
)

func (ca *CA) path(name string) string { return filepath.Join(ca.dir, name) }

// configure writes the CA's three configuration files, so that swtpm_setup does not use the
// machine's own configuration. The files contain absolute paths, so they are rewritten each time
// the CA is opened.
func (ca *CA) configure() error {
	tool, err := findProgram("swtpm_localca")
	if err != nil {
		return err
	}
	files := map[string]string{
		setupFile: fmt.Sprintf("create_certs_tool = %s\ncreate_certs_tool_config = %s\ncreate_certs_tool_options = %s\nactive_pcr_banks = sha1,sha256\n",
			tool, ca.path(localcaFile), ca.path(optionsFile)),
		localcaFile: fmt.Sprintf("statedir = %s\nsigningkey = %s\nissuercert = %s\ncertserial = %s\n",
			ca.dir, ca.path(keyFile), ca.path(issuerFile), ca.path("certserial")),
		optionsFile: "--platform-manufacturer tpmsim\n--platform-version 1.0\n--platform-model tpmsim\n",
	}
	for name, data := range files {
		if err := os.WriteFile(ca.path(name), []byte(data), 0o600); err != nil {
			return err
		}
	}
	return nil
}

// ensureKeys creates the CA's two keys if they do not exist. swtpm_localca generates them when it
// issues its first certificate, so ensureKeys requests a certificate for a dummy RSA modulus.
func (ca *CA) ensureKeys() error {
	if _, err := os.Stat(ca.path(issuerFile)); err == nil {
		return nil
	}
	modulus := bytes.Repeat([]byte("c5"), 256)
	scratch, err := os.MkdirTemp(ca.dir, "first")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(scratch) }()
	return runProgram("swtpm_localca", "--type", "ek", "--ek", string(modulus), "--dir", scratch, "--vmid", "first",
		"--tpm2", "--tpm-spec-family", "2.0", "--tpm-spec-revision", "164", "--tpm-spec-level", "0",
		"--tpm-manufacturer", "id:00001014", "--tpm-model", "swtpm", "--tpm-version", "id:20191023",
		"--configfile", ca.path(localcaFile), "--optsfile", ca.path(optionsFile))
}

// Root returns the vendor's self-signed root certificate.
func (ca *CA) Root() *x509.Certificate { return ca.root }

// Issuer returns the intermediate CA certificate that signs EK certificates. It is signed by Root.
func (ca *CA) Issuer() *x509.Certificate { return ca.issuer }

// PEM returns Root and Issuer as a PEM bundle that a server can be configured to trust. The bundle
// includes Issuer because swtpm's EK certificates contain no URL for downloading it.
func (ca *CA) PEM() []byte {
	return append(encodePEM(ca.root), encodePEM(ca.issuer)...)
}

// Issue signs a certificate with the issuing CA and returns its DER. Tests use it for EK
// certificates that swtpm does not create, such as those with a different curve or a malformed
// extension. The arguments are as for [x509.CreateCertificate].
func (ca *CA) Issue(template *x509.Certificate, public crypto.PublicKey) ([]byte, error) {
	data, err := os.ReadFile(ca.path(keyFile))
	if err != nil {
		return nil, err
	}
	block, _ := pem.Decode(data)
	if block == nil {
		return nil, fmt.Errorf("read %s: no PEM block", keyFile)
	}
	key, err := parsePrivateKey(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", keyFile, err)
	}
	return x509.CreateCertificate(rand.Reader, template, ca.issuer, public, key)
}

// deviceNamePattern matches the machine names that may be passed to swtpm_setup. The name becomes a
// command-line argument and part of a certificate's subject.
var deviceNamePattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9-]{0,62}$`)

// Manufacture creates a new device. The device has RSA-2048 and P-384 EKs with certificates, a
// platform certificate, locked NVRAM, and SHA-1 and SHA-256 PCR banks. The name may contain
// letters, digits and dashes.
//
// Manufacturing takes almost a second. [State.Clone] is much faster, but the copy has the same
// keys.
func (ca *CA) Manufacture(name string) (*State, error) {
	if !deviceNamePattern.MatchString(name) {
		return nil, fmt.Errorf("manufacture: bad device name %q", name)
	}
	dir, err := os.MkdirTemp(ca.dir, "device-"+name+"-")
	if err != nil {
		return nil, err
	}
	ca.mu.Lock()
	defer ca.mu.Unlock()
	err = runProgram("swtpm_setup", "--tpm2", "--tpmstate", dir, "--config", ca.path(setupFile),
		"--create-ek-cert", "--create-platform-cert", "--lock-nvram",
		"--pcr-banks", "sha1,sha256", "--vmid", name)
	if err != nil {
		removeErr := os.RemoveAll(dir)
		return nil, errors.Join(fmt.Errorf("manufacture %s: %w", name, err), removeErr)
	}
	return &State{dir: dir}, nil
}

// findProgram returns the path of an executable. It searches PATH and then a few standard
// directories, because an unprivileged user's PATH usually lacks /usr/sbin.
func findProgram(name string) (string, error) {
	if path, err := exec.LookPath(name); err == nil {
		return path, nil
	}
	for _, dir := range []string{"/usr/bin", "/usr/local/bin", "/usr/sbin"} {
		if path, err := exec.LookPath(filepath.Join(dir, name)); err == nil {
			return path, nil
		}
	}
	return "", fmt.Errorf("find %s: %w", name, ErrNotInstalled)
}

func runProgram(name string, args ...string) error {
	path, err := findProgram(name)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	output, err := exec.CommandContext(ctx, path, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, bytes.TrimSpace(output))
	}
	return nil
}

func readCertificate(path string) (*x509.Certificate, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	block, _ := pem.Decode(data)
	if block == nil {
		return nil, fmt.Errorf("read %s: no PEM block", path)
	}
	return x509.ParseCertificate(block.Bytes)
}

func parsePrivateKey(der []byte) (any, error) {
	if key, err := x509.ParsePKCS8PrivateKey(der); err == nil {
		return key, nil
	}
	return x509.ParsePKCS1PrivateKey(der)
}

func encodePEM(certificate *x509.Certificate) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Raw})
}
