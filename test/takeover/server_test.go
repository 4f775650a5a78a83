// SPDX-License-Identifier: Apache-2.0

package takeover_test

import (
	"fmt"
	"strings"
)

// A serverSpec describes how to configure and run one server program.
type serverSpec struct {
	account      string   // the server's unprivileged user
	config       string   // content of the server's configuration file
	command      []string // command that runs the server in the foreground
	reloadSignal string   // signal that makes the server reload its files
	program      string   // base name of the server's executable
	setupScript  string   // script that runs as root before the first start
	probeScheme  string   // URL scheme prefix for the probe address
}

// A deployment is a scenario with concrete paths and a port.
type deployment struct {
	scenario
	homeDir                         string // directory for the server's configuration and data
	certDir                         string // directory for the server's certificate and key
	port                            int
	certFile, keyFile, combinedFile string
	usesTLS                         bool
	setsOwner                       bool // whether agent.toml sets the key's owner
}

func (d deployment) configFile() string { return d.homeDir + "/server.conf" }

// whenRSAOnly returns text with CIPHERS replaced by a list of RSA-only ciphers. It returns ""
// unless the initial state is "rsa-only".
func (d deployment) whenRSAOnly(text string) string {
	if d.initialState != "rsa-only" {
		return ""
	}
	return strings.ReplaceAll(text, "CIPHERS", "ECDHE-RSA-AES128-GCM-SHA256:ECDHE-RSA-AES256-GCM-SHA384")
}

// whenTLS returns text with CERTIFICATE, KEY and COMBINED replaced by the file paths. It returns ""
// if the server does not use TLS.
func (d deployment) whenTLS(text string) string {
	if !d.usesTLS {
		return ""
	}
	return strings.NewReplacer("CERTIFICATE", d.certFile, "KEY", d.keyFile, "COMBINED", d.combinedFile).Replace(text)
}

// whenRoot returns text if the server reads its key as root, and "" otherwise.
func (d deployment) whenRoot(text string) string {
	if d.runsAs != "root" {
		return ""
	}
	return text
}

func (d deployment) spec() serverSpec {
	return map[string]func() serverSpec{
		"nginx": d.nginx, "apache": d.apache, "haproxy": d.haproxy, "postgresql": d.postgresql, "mosquitto": d.mosquitto, "python": d.pythonServer,
	}[d.server]()
}

func (d deployment) nginx() serverSpec {
	var tempPaths strings.Builder
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		fmt.Fprintf(&tempPaths, "%s_temp_path %s/%s;\n", kind, d.homeDir, kind)
	}
	return serverSpec{
		account: "www-data", reloadSignal: "HUP", program: "nginx",
		command: []string{"/usr/sbin/nginx", "-e", "stderr", "-c", d.configFile(), "-g", "daemon off;"},
		config: fmt.Sprintf("pid %s/pid;\nerror_log stderr;\n%sevents {}\nhttp {\naccess_log off;\n%sserver {\nlisten 127.0.0.1:%d%s;\nreturn 204;\n%s%s}\n}\n",
			d.homeDir, d.whenRoot("user www-data;\n"), tempPaths.String(), d.port, d.whenTLS(" ssl"),
			d.whenTLS("ssl_certificate CERTIFICATE;\nssl_certificate_key KEY;\n"), d.whenRSAOnly("ssl_protocols TLSv1.2;\nssl_ciphers CIPHERS;\n")),
	}
}

func (d deployment) apache() serverSpec {
	var modules strings.Builder
	for _, name := range []string{"mpm_event", "authz_core", "socache_shmcb", "ssl"} {
		fmt.Fprintf(&modules, "LoadModule %s_module /usr/lib/apache2/modules/mod_%s.so\n", name, name)
	}
	return serverSpec{
		account: "www-data", reloadSignal: "USR1", program: "apache2",
		command: []string{"/usr/sbin/apache2", "-f", d.configFile(), "-DFOREGROUND"},
		config: fmt.Sprintf("%sDefaultRuntimeDir %s\nPidFile %s/pid\nErrorLog %s/error.log\nServerName localhost\nUser www-data\nGroup www-data\nListen 127.0.0.1:%d\n%s%s",
			modules.String(), d.homeDir, d.homeDir, d.homeDir, d.port,
			d.whenTLS("SSLEngine on\nSSLCertificateFile CERTIFICATE\nSSLCertificateKeyFile KEY\n"), d.whenRSAOnly("SSLProtocol TLSv1.2\nSSLCipherSuite CIPHERS\n")),
	}
}

func (d deployment) haproxy() serverSpec {
	return serverSpec{
		account: "haproxy", reloadSignal: "USR2", program: "haproxy",
		command: []string{"/usr/sbin/haproxy", "-W", "-f", d.configFile(), "-p", d.homeDir + "/pid"},
		config: fmt.Sprintf("global\n%sdefaults\nmode http\ntimeout connect 5s\ntimeout client 5s\ntimeout server 5s\nfrontend web\nbind 127.0.0.1:%d%s%s\nhttp-request return status 204\n",
			d.whenRoot("user haproxy\ngroup haproxy\n"), d.port, d.whenTLS(" ssl crt COMBINED"), d.whenRSAOnly(" ssl-max-ver TLSv1.2 ciphers CIPHERS")),
	}
}

func (d deployment) postgresql() serverSpec {
	data := d.homeDir + "/data"
	return serverSpec{
		account: "postgres", reloadSignal: "HUP", program: "postgres", probeScheme: "postgres://",
		command: []string{"/usr/local/bin/postgres", "-D", data, "--config-file=" + d.configFile()},
		setupScript: `ln -sf /usr/lib/postgresql/*/bin/postgres /usr/local/bin/postgres
[ -d ` + data + ` ] || setpriv --reuid=postgres --regid=postgres --init-groups sh -c '/usr/lib/postgresql/*/bin/initdb --no-sync -A trust -D ` + data + `' >/dev/null`,
		config: fmt.Sprintf("listen_addresses = '127.0.0.1'\nport = %d\nunix_socket_directories = '%s'\nfsync = off\n%s%s", d.port, d.homeDir,
			d.whenTLS("ssl = on\nssl_cert_file = 'CERTIFICATE'\nssl_key_file = 'KEY'\n"), d.whenRSAOnly("ssl_max_protocol_version = 'TLSv1.2'\nssl_ciphers = 'CIPHERS'\n")),
	}
}

func (d deployment) mosquitto() serverSpec {
	return serverSpec{
		account: "mosquitto", reloadSignal: "HUP", program: "mosquitto",
		command: []string{"/usr/sbin/mosquitto", "-c", d.configFile()},
		config: fmt.Sprintf("listener %d 127.0.0.1\nallow_anonymous true\nuser mosquitto\n%s%s", d.port,
			d.whenTLS("certfile CERTIFICATE\nkeyfile KEY\n"), d.whenRSAOnly("tls_version tlsv1.2\nciphers CIPHERS\n")),
	}
}

func (d deployment) pythonServer() serverSpec {
	command := []string{"/usr/bin/python3", serverScript, fmt.Sprint(d.port), "-", "-"}
	if d.usesTLS {
		command[3], command[4] = d.certFile, d.keyFile
	}
	for option, enabled := range map[string]bool{"user=www-data": d.runsAs == "drops-root", "wait=100": d.startSpeed == "slow", "watch": d.reloadMethod == "watches", "rsa": d.initialState == "rsa-only"} {
		if enabled {
			command = append(command, option)
		}
	}
	return serverSpec{account: "www-data", reloadSignal: "HUP", program: "python3", command: command}
}
