// SPDX-License-Identifier: Apache-2.0

package testnet

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	_ "embed"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/wait"
)

// RustAgentEnv is the environment variable that holds the path of a Rust keylime_agent. If it is
// set, [Network.InstallKeylimeAgent] installs that agent instead of the Python agent.
const RustAgentEnv = "KEYLIME_AGENT"

// KeylimeAgentLog is the path of the Keylime agent's log on its host.
const KeylimeAgentLog = "/var/log/keylime/agent.log"

const (
	agentLauncher = "/usr/bin/keylime_agent"
	agentProgram  = "/usr/local/lib/keylime/keylime_agent"
	agentPIDFile  = "/run/omen-agent/agent.pid"
)

//go:embed testdata/keylime_agent.py
var pythonAgent []byte

// A KeylimeAgent is a real Keylime agent in pull mode. It shares its host's TPM with omen-agent.
type KeylimeAgent struct {
	Host *Host

	digests map[string][]string // file digests measured since the last boot, keyed by path
}

// InstallKeylimeAgent replaces the host's fake agent with a real Keylime agent, and puts a resource
// manager in front of the host's TPM. Keylime's configuration must already be installed, and is not
// changed. The agent is not started.
func (n *Network) InstallKeylimeAgent(ctx context.Context, h *Host) (*KeylimeAgent, error) {
	n.WatchLog(h, abrmdLog)
	if err := h.shareTPM(ctx, n.Tools); err != nil {
		return nil, err
	}
	a := &KeylimeAgent{Host: h}
	command, err := a.installProgram(ctx, n.Tools)
	if err != nil {
		return nil, err
	}
	launcher := fmt.Sprintf("#!/bin/sh\nexec env %s %s\n", strings.Join(a.Environment(), " "), command)
	if err := h.WriteFile(agentLauncher, []byte(launcher), 0o755); err != nil {
		return nil, err
	}
	return a, a.resetIMA()
}

// Environment returns the environment variables that point a Keylime agent at this host's TPM and
// IMA list. Using variables leaves Keylime's configuration files as they were installed.
func (a *KeylimeAgent) Environment() []string {
	return []string{
		busEnv, "TCTI=" + abrmdTCTI, "TPM2TOOLS_TCTI=" + abrmdTCTI, "RUST_LOG=info",
		"KEYLIME_AGENT_IMA_ML_PATH=" + imaList,
		"KEYLIME_AGENT_ENABLE_REVOCATION_NOTIFICATIONS=false",
	}
}

// installProgram installs the Rust or the Python agent, and returns the arguments for env(1)
// that run it.
func (a *KeylimeAgent) installProgram(ctx context.Context, tools Tools) (string, error) {
	if rust := os.Getenv(RustAgentEnv); rust != "" {
		if err := a.Host.MkdirAll("/usr/libexec/keylime", 0o755); err != nil { // the agent's revocation_actions_dir
			return "", err
		}
		// Bind-mount the binary instead of copying it, because it is large and the host's files are
		// in memory.
		if err := a.Host.WriteFile(agentProgram, nil, 0o755); err != nil {
			return "", err
		}
		_, err := a.Host.MustRun(ctx, "mount", "--bind", "-o", "ro", rust, agentProgram)
		return agentProgram, err
	}
	script, command := tools.PythonAgent(agentProgram)
	return command, a.Host.WriteFile(agentProgram, script, 0o644)
}

// PythonAgent returns a script that runs Keylime's Python agent, and the arguments for env(1) that
// run the script once it is installed at path.
func (t Tools) PythonAgent(path string) (script []byte, command string) {
	return pythonAgent, fmt.Sprintf("KEYLIME_TEST=on KEYLIME_DIR=/var/lib/keylime PYTHONPATH=%s %s %s",
		filepath.Join(t.Venv, "share", "keylime-agent"), filepath.Join(t.Venv, "bin", "python"), path)
}

// Start starts the agent as omen-agent would, with the same PID file and log. It does not wait
// for the agent to register.
func (a *KeylimeAgent) Start(ctx context.Context) error {
	if _, running := a.pid(); running {
		return fmt.Errorf("%s: the Keylime agent is already running", a.Host.Name)
	}
	if err := a.Host.WriteFile(agentPIDFile, nil, 0o644); err != nil {
		return err
	}
	process, err := a.Host.Start(KeylimeAgentLog, "sh", "-c", "echo $$ >"+agentPIDFile+"; exec "+agentLauncher)
	if err != nil {
		return err
	}
	return process.WaitUntil(ctx, func(context.Context) error {
		if _, running := a.pid(); !running {
			return errors.New("the Keylime agent has not started")
		}
		return nil
	})
}

// Stop stops the agent, whether Start or omen-agent started it, and waits until it has exited.
// It does nothing if the agent is not running.
func (a *KeylimeAgent) Stop(ctx context.Context) error {
	pid, running := a.pid()
	if !running {
		return nil
	}
	if _, err := a.Host.MustRun(ctx, "kill", "-TERM", pid); err != nil {
		return err
	}
	return wait.Poll(ctx, func(context.Context) error {
		if _, running := a.pid(); running {
			return fmt.Errorf("%s: the Keylime agent is still running", a.Host.Name)
		}
		return nil
	})
}

// pid returns the content of the agent's PID file, and whether that process is running.
func (a *KeylimeAgent) pid() (pid string, running bool) {
	text, err := a.Host.ReadFile(agentPIDFile)
	pid = strings.TrimSpace(string(text))
	if err != nil || pid == "" {
		return "", false
	}
	cmdline, err := a.Host.ReadFile("/proc/" + pid + "/cmdline") // cmdline is empty for a zombie
	return pid, err == nil && len(cmdline) > 0
}

// Reboot stops the agent, resets the PCRs and the IMA list, and starts the agent again. The host's
// files and its other processes are not affected.
func (a *KeylimeAgent) Reboot(ctx context.Context) error { return a.reboot(ctx, true) }

// CutPower is like [KeylimeAgent.Reboot], but does not shut the TPM down. The TPM's clock returns to
// the value that the TPM last saved, and is marked as unsafe for a few seconds.
func (a *KeylimeAgent) CutPower(ctx context.Context) error { return a.reboot(ctx, false) }

func (a *KeylimeAgent) reboot(ctx context.Context, orderly bool) error {
	if err := a.Stop(ctx); err != nil {
		return err
	}
	if err := a.Host.resourceManager.rebootTPM(ctx, orderly); err != nil {
		return err
	}
	if err := a.resetIMA(); err != nil {
		return err
	}
	return a.Start(ctx)
}

// UUIDFromEK returns the UUID that the agent derives from its EK when it is configured with uuid =
// "hash_ek".
func (a *KeylimeAgent) UUIDFromEK() (string, error) {
	const ekHandle = tpm2.TPMHandle(0x81010001)
	response, err := tpm2.ReadPublic{ObjectHandle: ekHandle}.Execute(a.Host.TPM)
	if err != nil {
		return "", fmt.Errorf("%s: read the EK: %w", a.Host.Name, err)
	}
	public, err := response.OutPublic.Contents()
	if err != nil {
		return "", err
	}
	key, err := tpm2.Pub(*public)
	if err != nil {
		return "", err
	}
	der, err := x509.MarshalPKIXPublicKey(key)
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%x", sha256.Sum256(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}))), nil
}
