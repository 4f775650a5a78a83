// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"slices"

	"github.com/BurntSushi/toml"
)

// agentConfig holds the keys of the [agent] table that the fake uses. Their names and defaults are
// those of the real agent.
type agentConfig struct {
	UUID            string `toml:"uuid"`
	IP              string `toml:"ip"`
	Port            int    `toml:"port"`
	MTLS            bool   `toml:"enable_agent_mtls"`
	KeylimeDir      string `toml:"keylime_dir"`
	ServerKey       string `toml:"server_key"`
	ServerCert      string `toml:"server_cert"`
	TrustedClientCA string `toml:"trusted_client_ca"`
	RunAs           string `toml:"run_as"`
	TPMHashAlg      string `toml:"tpm_hash_alg"`
	TPMEncAlg       string `toml:"tpm_encryption_alg"`
	TPMSignAlg      string `toml:"tpm_signing_alg"`
}

var defaultConfig = agentConfig{
	UUID: "d432fbb3-d2f1-4a97-9ef7-75bd81c00000", IP: "127.0.0.1", Port: 9002, MTLS: true,
	KeylimeDir: "/var/lib/keylime", ServerKey: "default", ServerCert: "default", TrustedClientCA: "default",
	RunAs: "keylime:tss", TPMHashAlg: "sha256", TPMEncAlg: "rsa", TPMSignAlg: "rsassa",
}

// loadConfig reads the configuration files in the same order as the real agent, with later files
// overriding earlier files. The main file comes first, and then every file in the drop-in
// directories, including hidden files and backups. If KEYLIME_AGENT_CONFIG is set, only that file
// is read.
func loadConfig() (agentConfig, error) {
	files, err := configFiles()
	if err != nil {
		return agentConfig{}, err
	}
	document := struct {
		Agent agentConfig `toml:"agent"`
	}{defaultConfig}
	for _, file := range files {
		if _, err := toml.DecodeFile(file, &document); err != nil {
			return agentConfig{}, fmt.Errorf("read %s: %w", file, err)
		}
		log.Printf("read %s", file)
	}
	c := document.Agent
	c.ServerKey = c.resolvePath(c.ServerKey, "server-private.pem")
	c.ServerCert = c.resolvePath(c.ServerCert, "server-cert.crt")
	c.TrustedClientCA = c.resolvePath(c.TrustedClientCA, "cv_ca/cacert.crt")
	return c, nil
}

func configFiles() ([]string, error) {
	if file := os.Getenv("KEYLIME_AGENT_CONFIG"); file != "" {
		return []string{file}, nil
	}
	var files []string
	for _, dir := range []string{"/usr/etc/keylime", "/etc/keylime"} {
		mainFile := filepath.Join(dir, "agent.conf")
		if _, err := os.Stat(mainFile); err == nil {
			files = append(files, mainFile)
		}
	}
	for _, dir := range []string{"/usr/etc/keylime", "/etc/keylime"} {
		dropIns, err := dropInFiles(filepath.Join(dir, "agent.conf.d"))
		if err != nil {
			return nil, err
		}
		files = append(files, dropIns...)
	}
	return files, nil
}

func dropInFiles(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var files []string
	for _, entry := range entries {
		if !entry.IsDir() {
			files = append(files, filepath.Join(dir, entry.Name()))
		}
	}
	slices.Sort(files)
	return files, nil
}

// resolvePath resolves a file setting as the real agent does. An empty value or "default" selects
// defaultName, and a relative path is relative to keylime_dir.
func (c agentConfig) resolvePath(value, defaultName string) string {
	if value == "default" || value == "" {
		value = defaultName
	}
	if filepath.IsAbs(value) {
		return value
	}
	return filepath.Join(c.KeylimeDir, value)
}
