// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"cmp"
	"context"
	"os"
	"os/user"
	"slices"
	"strings"
)

// User returns the user that the SSH configuration specifies for host, or "root" if it specifies
// none.
func (*Client) User(ctx context.Context, host string) string {
	configured := cmp.Or(readConfig(ctx, "--", host)["user"], "root")
	if current, err := user.Current(); configured != "root" && (err != nil || configured == current.Username) {
		// ssh may have defaulted to the local user name.
		return cmp.Or(readConfigWithDefault(ctx, "User root", "--", host)["user"], "root")
	}
	return configured
}

// readConfig runs "ssh -G", which evaluates the configuration without connecting. It returns the
// settings by their lowercase names, or no settings if ssh fails.
func readConfig(ctx context.Context, args ...string) map[string]string {
	output := &limitedBuffer{limit: maxOutputBytes}
	ssh := sshCommand(ctx, append([]string{"-G"}, args...)...)
	ssh.Stdout = output
	_ = ssh.Run() // the actual login will report any configuration error
	settings := map[string]string{}
	for line := range strings.Lines(string(output.data)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		settings[name] = value
	}
	return settings
}

// readConfigWithDefault is like readConfig, but applies a line of ssh_config after the standard files.
// That tells an option that the operator has not set from one that is set to ssh's own default. The
// configuration is written to a temporary file, because ssh may read it twice.
func readConfigWithDefault(ctx context.Context, line string, args ...string) map[string]string {
	dir, err := createPrivateDir()
	if err != nil {
		return nil
	}
	defer func() { _ = os.RemoveAll(dir) }()
	file := dir + "/config"
	if err := os.WriteFile(file, []byte("Include ~/.ssh/config\nInclude /etc/ssh/ssh_config\n"+line+"\n"), 0o600); err != nil {
		return nil
	}
	return readConfig(ctx, slices.Concat([]string{"-F", file}, args)...)
}
