// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"fmt"
	"path/filepath"

	"github.com/hashicorp/hcl"
	"github.com/hashicorp/hcl/hcl/ast"

	"funlab.casa/omen/internal/util/safefs"
)

// ServerConfigFile is the file that OpenBao's packaged unit reads.
const ServerConfigFile = "/etc/openbao/openbao.hcl"

// ServerConfig holds the settings of OpenBao's configuration that a backup and a restore need.
type ServerConfig struct {
	APIAddress, ClusterAddress string
	DataDir                    string // empty without Raft storage
	StorageDir                 string // of any storage on a local disk
	NodeID                     string
	JoinsCluster               bool     // whether the storage has retry_join
	Listener                   Listener // the first listener with a certificate
	TLSFiles                   []string
	AuditLogs                  []string // the files of the audit devices
}

// AuditDirs returns the directories of the audit logs.
func (c ServerConfig) AuditDirs() (dirs []string) {
	for _, log := range c.AuditLogs {
		dirs = append(dirs, filepath.Dir(log))
	}
	return dirs
}

// A Listener is one of OpenBao's TCP listeners.
type Listener struct{ Address, CertificateFile string }

// ReadServerConfig reads the machine's [ServerConfigFile].
func (m Machine) ReadServerConfig() (ServerConfig, error) {
	text, err := safefs.ReadFile(m.Path(ServerConfigFile), maxTextSize)
	if err != nil {
		return ServerConfig{}, fmt.Errorf("read OpenBao's configuration: %w", err)
	}
	return ParseServerConfig(text)
}

// ParseServerConfig parses the content of [ServerConfigFile].
func ParseServerConfig(text []byte) (config ServerConfig, err error) {
	file, err := hcl.ParseBytes(text)
	if err != nil {
		return config, fmt.Errorf("%s: %w", ServerConfigFile, err)
	}
	config.APIAddress = setting(file.Node, "api_addr")
	config.ClusterAddress = setting(file.Node, "cluster_addr")
	for _, raft := range blocks(file.Node, "storage", "raft") {
		config.DataDir = setting(raft, "path")
		config.NodeID = setting(raft, "node_id")
		config.JoinsCluster = len(blocks(raft, "retry_join")) > 0
	}
	for _, kind := range []string{"raft", "pebbledb", "file"} {
		for _, storage := range blocks(file.Node, "storage", kind) {
			config.StorageDir = setting(storage, "path")
		}
	}
	for _, listener := range blocks(file.Node, "listener", "tcp") {
		if config.Listener.CertificateFile == "" {
			config.Listener = Listener{Address: setting(listener, "address"), CertificateFile: setting(listener, "tls_cert_file")}
		}
		for _, key := range []string{"tls_cert_file", "tls_key_file", "tls_client_ca_file"} {
			if path := setting(listener, key); path != "" {
				config.TLSFiles = append(config.TLSFiles, path)
			}
		}
	}
	for _, device := range blocks(file.Node, "audit", "file") {
		for _, options := range blocks(device, "options") {
			if path := setting(options, "file_path"); filepath.IsAbs(path) { // "stdout" is valid too
				config.AuditLogs = append(config.AuditLogs, path)
			}
		}
	}
	return config, nil
}

// blocks returns the values of the items in an object whose labels start with keys.
func blocks(object ast.Node, keys ...string) (values []ast.Node) {
	if block, ok := object.(*ast.ObjectType); ok {
		object = block.List
	}
	items, ok := object.(*ast.ObjectList)
	if !ok {
		return nil
	}
	for _, item := range items.Filter(keys...).Items {
		values = append(values, item.Val)
	}
	return values
}

// setting returns an object's string with the given key, or "".
func setting(object ast.Node, key string) (text string) {
	for _, value := range blocks(object, key) {
		if hcl.DecodeObject(&text, value) != nil {
			return ""
		}
	}
	return text
}
