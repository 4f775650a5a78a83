// SPDX-License-Identifier: Apache-2.0

//go:build long

package compat_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// checkCommands checks that each released command line is accepted with --help, and that the help
// lists its flags. Command lines that start with "= " run without --help.
func (h *testHost) checkCommands(ctx context.Context, t *testing.T) {
	for _, line := range releasedFeatures(t, "commands") {
		command, run := strings.CutPrefix(line, "= ")
		args := strings.Fields(command)
		if !run {
			args = append(args, "--help")
		}
		result := must.Get(h.RunAgent(ctx, args...))(t)
		if result.Code != 0 {
			t.Errorf("%s: %v", line, result.ExitCodeError(h.Host, 0))
		}
		for _, flag := range regexp.MustCompile(`--[a-z-]+`).FindAllString(command, -1) {
			if !run && !strings.Contains(result.Stdout, flag) {
				t.Errorf("%s: the help has no %s", line, flag)
			}
		}
	}
}

// checkExitCodes provokes each released exit code. Some cases use a copy of agent.toml in which one
// setting is changed.
func (h *testHost) checkExitCodes(ctx context.Context, t *testing.T) {
	toml := string(must.Get(h.ReadFile(testnet.AgentConfig))(t))
	for name, change := range map[string][2]string{
		"role": {`role      = "keylime"`, `role      = "guests"`}, "address": {":8200", ":8299"}, "device": {"/run/tpm/tpm", "/run/tpm/none"},
		"probe": {"127.0.0.1:9443", "127.0.0.1:9444"}, "user": {`user     = "web"`, `user     = "nobody-there"`}, "path": {"[pki]\n", "[pki]\npath = \"pki_other\"\n"},
	} {
		changed := strings.Replace(toml, change[0], change[1], 1)
		if changed == toml {
			t.Fatalf("agent.toml has no %q", change[0])
		}
		must.OK(t, h.WriteFile("/etc/omen-agent/"+name+".toml", []byte(changed), 0o644))
	}
	for _, line := range releasedFeatures(t, "exit-codes") {
		code, rest, _ := strings.Cut(line, " ")
		command, _, _ := strings.Cut(rest, " | ")
		result := must.Get(h.RunAgent(ctx, strings.Fields(command)...))(t)
		if want := must.Get(strconv.Atoi(code))(t); result.Code != want {
			t.Errorf("%s: %v", line, result.ExitCodeError(h.Host, want))
		}
	}
}

// checkSettings checks that "omen-agent config check" accepts each line of offered/agent.toml.txt
// in a minimal configuration. A line names a profile, a table, and keys with their values.
func (h *testHost) checkSettings(ctx context.Context, t *testing.T) {
	must.OK(t, h.WriteFile("/etc/omen-agent/secret", []byte("x\n"), 0o600))
	must.OK(t, h.WriteFile("/etc/omen-agent/between.pem", must.Get(h.ReadFile("/etc/omen-agent/root.pem"))(t), 0o644))
	for _, line := range releasedFeatures(t, "agent.toml") {
		profile, rest, _ := strings.Cut(line, " ")
		table, keys, _ := strings.Cut(rest, ": ")
		must.OK(t, h.WriteFile("/etc/omen-agent/one.toml", []byte(minimalConfig(profile, table, strings.Split(keys, "; "))), 0o644))
		result := must.Get(h.RunAgent(ctx, "--config", "/etc/omen-agent/one.toml", "config", "check"))(t)
		if result.Code != 0 {
			t.Errorf("%s: %s", line, result.Stderr)
		}
	}
}

// minimalConfig returns a minimal agent.toml for profile, with the given keys added to table.
func minimalConfig(profile, table string, keys []string) string {
	tables := []struct{ name, keys string }{
		{"[openbao]", "addresses = [\"" + testnet.BaoAddress + "\"]\nca_file = \"" + testnet.BaoCAFile + "\"\nrole = \"keylime\""},
		{"[pki]", `anchor = "/etc/omen-agent/root.pem"`},
		{"[tpm]", ""}, {"[seal]", ""}, {"[boot]", ""}, {"[keylime]", ""}, {"[metrics]", ""}, {"[workload_api]", ""}, {"[[sink]]", ""},
		{"[[certificate]]", fmt.Sprintf("name = \"x\"\nprofile = %q\ncommon_name = \"x.funlab.casa\"", profile)},
		{"[certificate.files]", ""}, {"[certificate.service]", ""},
	}
	switch profile {
	case "general":
		tables[9].keys += "\nusage = \"server\"\nuri = \"spiffe://funlab.casa/x\""
		tables[10].keys = `folder = "/etc/omen-x"`
	case "keylime-push-agent":
		tables[9].keys = strings.Replace(tables[9].keys, "\ncommon_name = \"x.funlab.casa\"", "", 1)
	}
	var text strings.Builder
	for _, section := range tables {
		if strings.Trim(section.name, "[]") == table {
			for _, key := range keys {
				name, _, _ := strings.Cut(key, " ")
				section.keys = regexp.MustCompile(`(?m)^`+name+` = .*$`).ReplaceAllString(section.keys, "") + "\n" + key
			}
		}
		if section.keys != "" {
			text.WriteString(section.name + "\n" + section.keys + "\n")
		}
	}
	return text.String()
}

// collectMetrics returns the metrics that the daemon writes after a renewal. It deletes a
// certificate file to trigger that renewal.
func (h *testHost) collectMetrics(ctx context.Context, t *testing.T) featureSet {
	const textfile = "/var/lib/omen-metrics/omen.prom"
	features := featureSet{}
	must.Get(h.MustRun(ctx, "rm", "/etc/omen-chip/chip.crt"))(t)
	daemon := must.Get(h.StartDaemon(ctx))(t)
	must.OK(t, wait.Poll(ctx, func(context.Context) error {
		text, err := h.ReadFile(textfile)
		if err == nil && !strings.Contains(string(text), "omen_tpm_commands_total{") {
			err = errors.New("the metrics show no renewal yet")
		}
		return err
	}))
	// The values of these labels vary, so only their names are compared.
	hostSpecificLabels := regexp.MustCompile(`(certificate|version|goversion|command)="[^"]*"`)
	for line := range strings.Lines(string(must.Get(h.ReadFile(textfile))(t))) {
		series, _, _ := strings.Cut(line, " ")
		if series == "#" {
			series = strings.TrimPrefix(strings.TrimSpace(line), "# ")
		}
		features[hostSpecificLabels.ReplaceAllString(series, "$1")] = true
	}
	must.Get(daemon.Terminate(ctx))(t)
	return features
}

// collectAllOutputs adds the JSON keys of each command's output to features.
func (h *testHost) collectAllOutputs(ctx context.Context, t *testing.T, bao *testnet.OpenBao, features featureSet) {
	for _, command := range []string{
		"announce --list", "status", "verify", "identity", "doctor --list", "doctor", "version", "renew", "rollback",
	} {
		h.collectOutput(ctx, t, features, command)
	}
	login := h.collectOutput(ctx, t, features, "login --print").(map[string]any)
	lookup := must.Get(bao.Write(ctx, "auth/token/lookup", map[string]any{"token": login["token"]}))(t)
	features.addKeys("token of a login: ", "", lookup.Data)
	for _, check := range h.collectOutput(ctx, t, features, "doctor --list").([]any) {
		features["doctor --list: check "+check.(map[string]any)["name"].(string)] = true
	}
	h.collectOutput(ctx, t, features, "uninstall")
	h.collectOutput(ctx, t, features, "forget")
}

// collectOutput runs one command, adds the JSON keys of its output and its log lines to features,
// and returns the decoded output.
func (h *testHost) collectOutput(ctx context.Context, t *testing.T, features featureSet, command string) (value any) {
	t.Helper()
	result := must.Get(h.RunAgent(ctx, append([]string{"--output", "json", "--log-format", "json"}, strings.Fields(command)...)...))(t)
	if err := json.Unmarshal([]byte(result.Stdout), &value); err != nil {
		t.Fatalf("%v: %v", err, result.ExitCodeError(h.Host, 0))
	}
	features.addKeys(strings.TrimSuffix(command, " --print")+": ", "", value)
	for line := range strings.Lines(result.Stderr) {
		var logged any
		if json.Unmarshal([]byte(line), &logged) == nil {
			features.addKeys("run: ", "", logged) // all commands share one log format
		}
	}
	return value
}

// dynamicKeyPaths matches the paths of JSON objects that are maps, whose keys are not fixed field
// names.
var dynamicKeyPaths = regexp.MustCompile(`(^|\.)(pcrs|values|generations|auto|tpm_commands|spent_ns)$`)

// addKeys adds the path and JSON type of each leaf of value to f.
func (f featureSet) addKeys(command, path string, value any) {
	switch value := value.(type) {
	case map[string]any:
		for key, inner := range value {
			if dynamicKeyPaths.MatchString(path) {
				key = "*"
			}
			f.addKeys(command, strings.TrimPrefix(path+"."+key, "."), inner)
		}
	case []any:
		for _, inner := range value {
			f.addKeys(command, path+"[]", inner)
		}
	case string:
		f[command+path+" text"] = true
	case bool:
		f[command+path+" bool"] = true
	case float64:
		f[command+path+" number"] = true
	}
}
