// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

const maxKeySize = 64 << 10

// A signingKey is a public key for IMA file signatures.
type signingKey struct {
	der  string
	file []byte // as the operator has passed it, because a certificate determines the key's ID
}

func parseKey(content []byte) (signingKey, error) {
	data := content
	if block, rest := pem.Decode(data); block != nil && !bytes.Contains(rest, []byte("-----BEGIN")) {
		data = block.Bytes
	}
	if certificate, err := x509.ParseCertificate(data); err == nil {
		data = certificate.RawSubjectPublicKeyInfo
	}
	key, err := x509.ParsePKIXPublicKey(data)
	if err != nil {
		return signingKey{}, errors.New("not a single certificate or public key in PEM or DER format")
	}
	der, err := x509.MarshalPKIXPublicKey(key)
	return signingKey{der: string(der), file: content}, err
}

// hasKeys reports whether a policy has each of the keys.
func hasKeys(policy allowlist.Policy, keys []signingKey) bool {
	have := policy.Keys()
	return !slices.ContainsFunc(keys, func(key signingKey) bool { return !slices.Contains(have, key.der) })
}

// extendKeyring returns a policy's keyring with the keys. keylime-policy adds them, because the verifier finds a key
// by an ID that Keylime derives from it.
func extendKeyring(ctx context.Context, policy allowlist.Policy, keys []signingKey) (string, error) {
	if hasKeys(policy, keys) {
		return policy.Keyring, nil
	}
	// keylime-policy refuses a base policy without a file.
	base := allowlist.Policy{Keyring: policy.Keyring}
	text, err := allowlist.Policy{Keyring: policy.Keyring, Files: allowlist.List{{Path: "/", Digest: strings.Repeat("0", 64)}: true}}.Encode()
	if err != nil {
		return "", err
	}
	if text, err = runKeylimePolicy(ctx, text, keys); err != nil {
		return "", err
	}
	extended, err := allowlist.ParsePolicy(text)
	if err != nil {
		return "", fmt.Errorf("read the output of keylime-policy: %w", err)
	}
	// keylime-policy only logs a key that it cannot use.
	if !hasKeys(extended, keys) || extended.CheckIncludes(base) != nil {
		return "", errors.New("keylime-policy has left out a signing key")
	}
	return extended.Keyring, nil
}

// runKeylimePolicy adds keys to the JSON of a policy.
//
// Python evaluates parts of Keylime's logging configuration, which the user keylime may own, so the program
// gets an empty configuration. With /dev/null, Keylime would fall back to /etc/keylime.
//
// If the program runs in a container, the tenant's script mounts only OMEN_TENANT_DIR, so every file must
// be in that directory.
func runKeylimePolicy(ctx context.Context, policy []byte, keys []signingKey) ([]byte, error) {
	dir, err := os.MkdirTemp("", "omen-runtime-policy-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	logging := filepath.Join(dir, "logging.conf")
	input := filepath.Join(dir, "base.json")
	output := filepath.Join(dir, "policy.json")
	files := map[string][]byte{logging: nil, input: policy}
	args := []string{"create", "runtime", "--output", output, "--base-policy", input}
	for i, key := range keys {
		file := filepath.Join(dir, fmt.Sprintf("key-%d", i))
		files[file] = key.file
		args = append(args, "--add-ima-signature-verification-key="+file)
	}
	for file, content := range files {
		if err := os.WriteFile(file, content, 0o600); err != nil {
			return nil, err
		}
	}
	command := exec.CommandContext(ctx, "keylime-policy", args...)
	command.Env = append(os.Environ(), "KEYLIME_LOGGING_CONFIG="+logging, "OMEN_TENANT_DIR="+dir)
	if printed, err := command.CombinedOutput(); err != nil {
		return nil, explainMissingTool(fmt.Errorf("keylime-policy: %w", termsafe.WithOutput(err, lastLines(string(printed)))))
	}
	return safefs.ReadFile(output, maxInputSize)
}

// lastLines returns the end of a Python program's output, which has the cause of a failure. The very last line is
// often only a summary.
func lastLines(output string) string {
	lines := strings.Split(strings.TrimSpace(output), "\n")
	return strings.Join(lines[max(0, len(lines)-3):], "\n")
}
