// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/loginkeyfile"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// canaryToken is a fake OpenBao token that the test puts in omen-agent's environment, as a careless
// operator might.
const canaryToken = "canary-in-the-environment"

// batchTokenPrefix is the prefix of every token that a login returns. Logins return batch tokens,
// which share this prefix as long as OpenBao encrypts them with one of its first barrier keys.
const batchTokenPrefix = "b.AAAA"

// A sensitiveValue is a byte string that must not appear outside its own file.
type sensitiveValue struct {
	description string
	value       []byte
}

// TestRenewalLeaksNoTokensOrKeys renews, and then searches the debug log, the files and the
// processes of each host for tokens and private keys.
func TestRenewalLeaksNoTokensOrKeys(t *testing.T) {
	ctx, env := sharedEnv(t)
	if token := env.login(ctx, t, env.Auth); !strings.HasPrefix(token, batchTokenPrefix) {
		t.Fatalf("the token does not start with batchTokenPrefix: %.6s…", token)
	}
	for _, h := range []*testnet.Host{env.Spire, env.Auth} {
		t.Run(h.Name, func(t *testing.T) {
			output := renewWithCanary(ctx, t, h)
			secrets := privateKeyEncodings(t, h)
			for _, leak := range findLeaks([]byte(output), secrets) {
				t.Errorf("the debug log of omen-agent contains %s", leak)
			}
			checkFilesForLeaks(ctx, t, h, env.createdAt, secrets)
			checkProcessesForLeaks(t, h, secrets)
		})
	}
	audit := must.Get(env.Spire.ReadFile(testnet.BaoAuditLog))(t)
	for _, want := range []string{"auth/tpm/login", "pki_int/sign/auth.server", "hmac-sha256:"} {
		if !bytes.Contains(audit, []byte(want)) {
			t.Errorf("the audit log does not contain %q, so searching it proves nothing", want)
		}
	}
}

func renewWithCanary(ctx context.Context, t *testing.T, h *testnet.Host) (output string) {
	t.Helper()
	cmd := h.Command(ctx, "/usr/bin/omen-agent", "--log-level", "debug", "renew")
	cmd.Env = append(cmd.Env, "BAO_TOKEN="+canaryToken, "VAULT_TOKEN="+canaryToken)
	text, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	return string(text)
}

// privateKeyEncodings returns the encodings in which the installed private keys could leak: the
// first base64 line of the PEM file, the private scalar as raw bytes and in hexadecimal, and the
// DER encoding.
func privateKeyEncodings(t *testing.T, h *testnet.Host) []sensitiveValue {
	t.Helper()
	var all []sensitiveValue
	for name, text := range readDirFiles(t, h, currentGenerationLink) {
		block, _ := pem.Decode([]byte(text))
		if block == nil || block.Type != "PRIVATE KEY" {
			continue
		}
		key := must.Get(x509.ParsePKCS8PrivateKey(block.Bytes))(t).(*ecdsa.PrivateKey)
		scalar := must.Get(key.Bytes())(t)
		all = append(all, sensitiveValue{name + " in PEM", []byte(strings.Split(text, "\n")[1])},
			sensitiveValue{name, scalar}, sensitiveValue{name + " in hexadecimal", []byte(hex.EncodeToString(scalar))},
			sensitiveValue{name + " in DER", block.Bytes})
	}
	if len(all) == 0 {
		t.Fatalf("%s has no key", h.Name)
	}
	loginKey := must.Get(loginkeyfile.Load(h.RootDir() + loginkeyfile.Path))(t)
	loginKeyPEM := strings.Split(string(must.Get(h.ReadFile(loginkeyfile.Path))(t)), "\n")[1]
	return append(all, sensitiveValue{"the login key", loginKey.Seed()}, sensitiveValue{"the login key in PEM", []byte(loginKeyPEM)})
}

// findLeaks returns descriptions of the keys and tokens that data contains.
func findLeaks(data []byte, secrets []sensitiveValue) (found []string) {
	for _, marker := range []string{"PRIVATE KEY", batchTokenPrefix, canaryToken} {
		if bytes.Contains(data, []byte(marker)) {
			found = append(found, marker)
		}
	}
	for _, s := range secrets {
		if bytes.Contains(data, s.value) {
			found = append(found, s.description)
		}
	}
	return found
}

// keyFilePattern matches the only paths at which a certificate's plaintext key may be stored. They are on
// a tmpfs.
var keyFilePattern = regexp.MustCompile(`^/run/omen-agent/keylime/gen-[0-9]{6}/[a-z-]+\.key$`)

// checkFilesForLeaks searches every file that changed after since. It skips OpenBao's directories,
// which would be on a different machine in a real deployment.
func checkFilesForLeaks(ctx context.Context, t *testing.T, h *testnet.Host, since time.Time, secrets []sensitiveValue) {
	t.Helper()
	result := must.Get(h.MustRun(ctx, "find", "/etc", "/var/lib", "/var/log", "/run",
		"-xdev", "-type", "f", "-newerct", fmt.Sprintf("@%d", since.Unix())))(t)
	filesSearched := 0
	for name := range strings.Lines(result.Stdout) {
		name = strings.TrimSpace(name)
		if strings.HasPrefix(name, "/etc/openbao/") || strings.HasPrefix(name, "/var/lib/openbao/") {
			continue
		}
		found := findLeaks(must.Get(h.ReadFile(name))(t), secrets)
		if keyFilePattern.MatchString(name) || name == loginkeyfile.Path {
			if !slices.Contains(found, "PRIVATE KEY") {
				t.Errorf("%s contains no key", name)
			}
			continue
		}
		for _, leak := range found {
			t.Errorf("%s contains %s", name, leak)
		}
		filesSearched++
	}
	if filesSearched < 10 {
		t.Errorf("searched only %d files", filesSearched)
	}
}

// checkProcessesForLeaks searches the command line and the environment of every process on the
// host.
func checkProcessesForLeaks(t *testing.T, h *testnet.Host, secrets []sensitiveValue) {
	t.Helper()
	services := 0
	for _, entry := range must.Get(h.ReadDir("/proc"))(t) {
		if _, err := strconv.Atoi(entry.Name()); err != nil {
			continue
		}
		cmdline, err := h.ReadFile(path.Join("/proc", entry.Name(), "cmdline"))
		if err != nil {
			continue // the process has exited
		}
		environ, err := h.ReadFile(path.Join("/proc", entry.Name(), "environ"))
		if err != nil {
			continue
		}
		for _, leak := range append(findLeaks(cmdline, secrets), findLeaks(environ, secrets)...) {
			t.Errorf("process %s (%s) exposes %s", entry.Name(), cmdline, leak)
		}
		if bytes.Contains(cmdline, []byte("keylime_")) {
			services++
		}
		if bytes.Contains(cmdline, []byte("omen-agent")) {
			t.Errorf("process %s is still running: %s", entry.Name(), cmdline)
		}
	}
	if services == 0 {
		t.Error("found no Keylime process to check")
	}
}

// pinsPattern matches a file that only the host of a Keylime agent has.
const pinsPattern = `/var/lib/omen-agent/keylime/agent-pins\.conf`

// fileModeRules lists the paths that omen-agent may create, with their expected modes and owners.
// The owner "K" stands for the UID of the user keylime.
var fileModeRules = []struct{ path, mode, owner string }{
	{`/etc/keylime/certs`, "Lrwxrwxrwx", "0"},
	{`/etc/ssl/omen(/keylime)?`, "drwxr-xr-x", "0"},
	{`/etc/ssl/omen/keylime/[a-z-]+\.crt`, "-rw-r--r--", "0"},
	{`/etc/ssl/omen/keylime/[a-z-]+\.key`, "Lrwxrwxrwx", "0"},
	{`/etc/keylime/[a-z]+\.conf\.d/50-omen\.conf`, "-r--r-----", "0"},
	{`/var/lib/omen-agent`, "drwx--x--x", "0"},
	{`/var/lib/omen-agent/install\.lock`, "-rw-------", "0"},
	{`/var/lib/omen-agent/keylime`, "drwx--x--x", "0"},
	{`/var/lib/omen-agent/keylime/current`, "Lrwxrwxrwx", "0"},
	{`/var/lib/omen-agent/keylime/found`, "-rw-------", "0"},
	{pinsPattern, "-rw-r--r--", "0"},
	{`/var/lib/omen-agent/keylime/gen-[0-9]{6}`, "drwx--x--x", "0"},
	{`/var/lib/omen-agent/keylime/gen-[0-9]{6}/\.omen-manifest`, "-rw-------", "0"},
	{`/var/lib/omen-agent/keylime/gen-[0-9]{6}/[a-z-]+\.crt`, "-rw-r--r--", "0"},
	{`/var/lib/omen-agent/keylime/gen-[0-9]{6}/[a-z-]+\.key`, "Lrwxrwxrwx", "0"},
	{`/var/lib/omen-agent/keylime/gen-[0-9]{6}/[a-z-]+\.sealed`, "-r--------", "K"},
	{`/var/lib/omen-agent/state(/last-config)?`, "drwx------", "0"},
	{`/var/lib/omen-agent/state/(tpm\.json|status\.json|applied\.json|srk\.pub|last-config/agent\.toml)`, "-rw-------", "0"},
	{`/run/omen-agent`, "drwx--x--x", "0"},
	{`/run/omen-agent/keylime(/gen-[0-9]{6})?`, "drwx--x--x", "0"},
	{`/run/omen-agent/keylime/gen-[0-9]{6}/[a-z-]+\.key`, "-rw-------", "K"},
	{`/run/omen-agent/[a-z]+\.pid`, "-rw-r--r--", "0"},
}

// TestManagedFileModesAndOwners checks that every file that omen-agent manages on the two Keylime
// hosts matches one of fileModeRules, and that every rule matches at least one file.
func TestManagedFileModesAndOwners(t *testing.T) {
	_, env := sharedEnv(t)
	for _, h := range []*testnet.Host{env.Spire, env.Auth} {
		keylimeUID := strconv.Itoa(must.Get(h.User("keylime"))(t).UID)
		matched := map[int]bool{}
		for name, entry := range snapshotInstallDirs(t, h) {
			if !isManagedPath(name) {
				continue
			}
			ruleIndex := modeRuleIndex(name)
			if ruleIndex < 0 {
				t.Errorf("%s:%s (%s) matches no rule", h.Name, name, entry)
				continue
			}
			matched[ruleIndex] = true
			owner := strings.Replace(fileModeRules[ruleIndex].owner, "K", keylimeUID, 1)
			if want := fmt.Sprintf("%s %s:", fileModeRules[ruleIndex].mode, owner); !strings.HasPrefix(entry, want) {
				t.Errorf("%s:%s is %s, want %s", h.Name, name, entry, want)
			}
		}
		for i, modeRule := range fileModeRules {
			if wantsMatch := modeRule.path != pinsPattern || h == env.Auth; matched[i] != wantsMatch {
				t.Errorf("%s: a file matches %s: %t", h.Name, modeRule.path, matched[i])
			}
		}
	}
}

func isManagedPath(name string) bool {
	return strings.HasPrefix(name, "/var/lib/omen-agent") || strings.HasPrefix(name, "/etc/ssl/omen") || strings.HasPrefix(name, "/run/omen-agent") ||
		strings.HasSuffix(name, "-omen.conf") || name == testnet.CertsDir
}

func modeRuleIndex(name string) int {
	for i, rule := range fileModeRules {
		if regexp.MustCompile("^" + rule.path + "$").MatchString(name) {
			return i
		}
	}
	return -1
}
