// SPDX-License-Identifier: Apache-2.0

//go:build long

package crash

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/tpmsim"
)

const (
	sealedSecretsDir     = "/var/lib/omen-agent/state/secrets"
	appSecretDir         = config.SecretsDir + "/app"
	reloadedPasswordFile = "/run/seen" // the reload command copies the password here

	secretConfig = "[[secret]]\nname = \"app\"\n[secret.service]\nreload = [\"/bin/cp\", \"" + appSecretDir + "/password\", \"" + reloadedPasswordFile + "\"]\n"
)

// TestSecretsSurviveFaults kills the agent while it changes a secret, or fails one of its system
// calls. Each file must contain the old or the new value, and the sealed copy must still unseal.
// The agent must not report success wrongly, and the next run must write the new value and reload
// the service.
func TestSecretsSurviveFaults(t *testing.T) {
	firstValue := map[string]string{"password": "one", "dropped": "old", "same": "same"}
	secondValue := map[string]string{"password": "two", "added": "new", "same": "same"}
	scenarios := []struct {
		name      string
		operation string
		old, next map[string]string
	}{
		{"created", "secrets", nil, firstValue},
		{"changed", "secrets", firstValue, secondValue},
		{"unchanged", "secrets", firstValue, firstValue},
		{"deleted", "secrets", firstValue, nil},
		{"rebooted", "unseal", firstValue, firstValue},
	}
	f := newAgentFleet(t)
	tpms := tpmsim.StartN(t, len(scenarios))
	for i, s := range scenarios {
		h := f.newHost(t, s.name, tpms[i])
		h.writeFile(t, agentConfig, secretConfig)
		h.storeSecret(s.old)
		must.OK(t, h.run(h.joinArgs("shop", "secret:app")...).err)
		h.storeSecret(s.next)
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			if s.operation == "unseal" {
				must.OK(t, h.clearRun())
			}
			c := &secretsChecker{host: h, operation: s.operation, old: s.old, next: s.next}
			h.sweepFaults(t, agentSweep{args: []string{s.operation}, focusPaths: []string{config.SecretsDir, sealedSecretsDir}, check: c.check})
		})
	}
}

// storeSecret writes the host's secret to OpenBao, or deletes it if values is nil.
func (h *agentHost) storeSecret(values map[string]string) {
	path := "kv/data/hosts/" + h.name + "/app"
	if values == nil {
		h.fleet.Delete(path)
		return
	}
	h.fleet.Write(path, map[string]any{"data": values})
}

// clearRun empties /run, as a reboot does.
func (h *agentHost) clearRun() error {
	if err := os.RemoveAll(h.root + "/run"); err != nil {
		return err
	}
	return os.Mkdir(h.root+"/run", 0o755)
}

// secretsChecker checks the state of a host after a fault was injected into an operation on its
// secret.
type secretsChecker struct {
	host      *agentHost
	operation string
	old, next map[string]string
}

func (c *secretsChecker) check(r runResult) error {
	if err := c.checkFiles(); err != nil {
		return err
	}
	if r.err == nil {
		if err := c.checkComplete(); err != nil {
			return fmt.Errorf("it reported success, but %w", err)
		}
	}
	if err := c.checkSealedCopy(r.err == nil); err != nil {
		return fmt.Errorf("after a reboot: %w", err)
	}
	if err := c.host.run(c.operation).err; err != nil {
		return fmt.Errorf("the next run failed: %w", err)
	}
	if err := c.checkComplete(); err != nil {
		return fmt.Errorf("after the next run, %w", err)
	}
	return nil
}

// checkFiles checks the files that a service can read immediately after the fault.
func (c *secretsChecker) checkFiles() error {
	files, err := c.host.readFiles(appSecretDir)
	if err != nil {
		return err
	}
	delete(files, ".new") // ignore the temporary file
	for key, content := range files {
		if content == "" || content != c.old[key] && content != c.next[key] {
			return fmt.Errorf("file %s holds %q", key, content)
		}
	}
	if c.operation == "unseal" || c.next == nil {
		return nil
	}
	for key := range c.old {
		if _, ok := files[key]; !ok && !maps.Equal(files, c.next) {
			return fmt.Errorf("file %s is missing before the new value is complete: %v", key, files)
		}
	}
	return nil
}

// checkComplete checks that the new value is installed, no temporary files remain, and the service
// was reloaded with the new value.
func (c *secretsChecker) checkComplete() error {
	files, err := c.host.readFiles(appSecretDir)
	if err != nil {
		return err
	}
	if !maps.Equal(files, c.next) {
		return fmt.Errorf("the files are %v", files)
	}
	copies, err := c.host.readFiles(sealedSecretsDir)
	if err != nil {
		return err
	}
	if _, sealed := copies["app"]; sealed != (c.next != nil) || len(copies) > 1 {
		return fmt.Errorf("there are %d sealed copies", len(copies))
	}
	if c.operation == "unseal" || c.next == nil {
		return nil
	}
	reloaded, err := os.ReadFile(c.host.root + reloadedPasswordFile)
	if err != nil || string(reloaded) != c.next["password"] {
		return errors.Join(fmt.Errorf("the service has seen the password %q", reloaded), err)
	}
	return nil
}

// checkSealedCopy simulates a reboot and checks the unsealed value. It then restores the host's
// files.
func (c *secretsChecker) checkSealedCopy(wantNext bool) error {
	restore, err := c.host.snapshot("faulted")
	if err != nil {
		return err
	}
	if err := c.host.clearRun(); err != nil {
		return err
	}
	if r := c.host.run("unseal"); r.err != nil {
		return fmt.Errorf("the sealed copy does not open: %s", strings.TrimSpace(r.stderr))
	}
	files, err := c.host.readFiles(appSecretDir)
	if err != nil {
		return err
	}
	if !maps.Equal(files, c.next) && (wantNext || !maps.Equal(files, c.old)) {
		return fmt.Errorf("the sealed copy holds %v", files)
	}
	return restore()
}
