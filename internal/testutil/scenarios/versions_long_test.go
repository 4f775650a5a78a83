// SPDX-License-Identifier: Apache-2.0

//go:build long

package scenarios

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

func TestDemoOnOldestOpenBao(t *testing.T) {
	tools := must.Get(testnet.FindTools())(t)
	bao, err := filepath.EvalSymlinks(filepath.Join(tools.Module, ".cache/bao-oldest"))
	if err != nil {
		t.Fatalf("%v: run test/setup/setup.sh versions", err)
	}
	t.Setenv("OMEN_BAO", bao)
	env := runSteps(t, FleetSteps())

	status := must.Get(env.operator.Run(t.Context(), "bao status -format=json"))(t)
	if !strings.Contains(status.Stdout, `"version": "2.6.2"`) {
		t.Errorf("the demo ran on another version:\n%s%s", status.Stdout, status.Stderr)
	}
}

// emulateScript unpacks the arm64 packages into the directory $1, and writes a script for each
// program that starts it under qemu-user. Unlike binfmt_misc, that changes nothing on this machine.
const emulateScript = `set -eu
chmod 0755 "$1"
cp .cache/qemu-aarch64-static bin/fake-keylime-agent "$1"
for name in omen omen-agent openbao-plugin-auth-tpm; do
	dpkg-deb --extract dist/out/"$name"_*_arm64.deb "$1/$name.root"
	program=$(find "$1/$name.root" -type f -executable -name "$name*" -size +1M)
	printf '#!/bin/sh\nexec %s %s "$@"\n' "$1/qemu-aarch64-static" "$program" >"$1/$name"
	chmod 0755 "$1/$name"
done`

func TestDemoWithArm64Programs(t *testing.T) {
	// OpenBao's user must be able to read the plugin, but only root can enter t.TempDir.
	bin := must.Get(os.MkdirTemp("/tmp", "omen-arm64-"))(t)
	t.Cleanup(func() { must.OK(t, os.RemoveAll(bin)) })
	emulate := exec.CommandContext(t.Context(), "sh", "-c", emulateScript, "sh", bin)
	emulate.Dir = must.Get(testnet.FindTools())(t).Module
	if output, err := emulate.CombinedOutput(); err != nil {
		t.Fatalf("%v: run make servers build packages\n%s", err, output)
	}
	t.Setenv("OMEN_BIN", bin)
	env := runSteps(t, FleetSteps())

	emulated := must.Get(env.Spire.MustRun(t.Context(), "pgrep", "--list-full", "qemu-aarch64"))(t).Stdout
	for _, program := range []string{"omen-agent", testnet.PluginName} {
		if !strings.Contains(emulated, program) {
			t.Errorf("%s does not run in the emulator:\n%s", program, emulated)
		}
	}
}
