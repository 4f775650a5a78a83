// SPDX-License-Identifier: Apache-2.0

package keylimetenant

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/sysquery"
	"funlab.casa/omen/tss2"
)

const maxFileSize = 1 << 20

// config is the effective configuration of a Keylime component.
type config struct{ keylime.Settings }

func loadConfig(profileName string) (config, error) {
	profile, _ := keylime.Find(profileName)
	settings, err := profile.LoadWith("/", os.Environ())
	return config{settings}, err
}

func workDir() string { return cmp.Or(os.Getenv("KEYLIME_DIR"), "/var/lib/keylime") }

// IsConfiguredByEnvironment reports whether a variable changes the tenant's configuration on this machine.
func IsConfiguredByEnvironment() bool {
	return os.Getenv("KEYLIME_DIR") != "" ||
		slices.ContainsFunc(os.Environ(), func(variable string) bool { return strings.HasPrefix(variable, "KEYLIME_TENANT_") })
}

func resolve(dir, name string) string {
	if filepath.IsAbs(name) {
		return filepath.Clean(name)
	}
	return filepath.Join(dir, name)
}

func (c config) tlsDir() string {
	dir := c.Get("tls_dir", "default")
	if dir == "default" || dir == "generate" {
		dir = "cv_ca"
	}
	return resolve(workDir(), dir)
}

// usesOmenCA reports whether the component uses the directory in which Omen installs certificates.
func (c config) usesOmenCA() bool { return c.tlsDir() == keylime.CertsDir }

// file returns the path of the certificate or private key that a setting names.
func (c config) file(key, defaultName string) string {
	name := c.Get(key, "default")
	if name == "default" {
		name = defaultName
	}
	return resolve(c.tlsDir(), name)
}

// listItem matches a string in a Python list.
var listItem = regexp.MustCompile(`['"]\s*([^'"]+?)\s*['"]`)

// trustedCAs returns the CAs of trusted_server_ca as PEM. The value "all" turns off verification in
// Keylime. Omen always verifies, and treats that value like "default".
func (c config) trustedCAs() (bundle []byte, err error) {
	value := c.Get("trusted_server_ca", "")
	if value == "default" || value == "all" {
		bundle, err = safefs.ReadFile(filepath.Join(workDir(), "cv_ca/cacert.crt"), maxFileSize)
		return bundle, safefs.IgnoreNotExist(err)
	}
	for _, item := range listItem.FindAllStringSubmatch(value, -1) {
		text, err := safefs.ReadFile(resolve(c.tlsDir(), item[1]), maxFileSize)
		if err != nil {
			return nil, err
		}
		bundle = slices.Concat(bundle, text, []byte("\n"))
	}
	return bundle, nil
}

// clientCertificate loads the tenant's certificate. Its key may be encrypted, or inside the TPM.
func (c config) clientCertificate(ctx context.Context, tpmDevice string) (tls.Certificate, error) {
	chain, err := safefs.ReadFile(c.file("client_cert", "client-cert.crt"), maxFileSize)
	if err != nil {
		return tls.Certificate{}, err
	}
	keyFile := c.file("client_key", "client-private.pem")
	key, err := safefs.ReadFile(keyFile, maxFileSize)
	if err != nil {
		return tls.Certificate{}, err
	}
	if tss2.Is(key) {
		return tpmCertificate(ctx, tpmDevice, chain, key)
	}
	if bytes.Contains(key, []byte("ENCRYPTED")) {
		// Go's standard library cannot decrypt PKCS #8.
		command := exec.CommandContext(ctx, "openssl", "pkey", "-passin", "stdin", "-in", keyFile)
		command.Stdin = strings.NewReader(strings.Trim(c.Settings["client_key_password"], `" `) + "\n")
		if key, err = sysquery.Output(command); err != nil {
			return tls.Certificate{}, fmt.Errorf("decrypt %s with openssl and client_key_password: %w", keyFile, err)
		}
	}
	return tls.X509KeyPair(chain, key)
}
