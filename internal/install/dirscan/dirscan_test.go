// SPDX-License-Identifier: Apache-2.0

package dirscan

import (
	"os"
	"path/filepath"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestFindReader(t *testing.T) {
	for name, tc := range map[string]struct{ file, text, dir, want string }{
		"directory":               {"/etc/haproxy/haproxy.cfg", "bind :443 ssl crt /etc/haproxy/certs/ alpn h2\n", "/etc/haproxy/certs", "HAProxy"},
		"in quotes":               {"/etc/haproxy/haproxy.cfg", "bind :443 ssl crt \"/etc/haproxy/certs\"\n", "/etc/haproxy/certs", "HAProxy"},
		"below the base":          {"/etc/haproxy/haproxy.cfg", "global\n crt-base /etc/haproxy\nfrontend a\n bind :443 ssl crt certs\n", "/etc/haproxy/certs", "HAProxy"},
		"second of two":           {"/etc/haproxy/conf.d/web.cfg", "bind :443 ssl crt /one.pem crt /etc/haproxy/certs/\n", "/etc/haproxy/certs", "HAProxy"},
		"through a symlink":       {"/etc/haproxy/haproxy.cfg", "bind :443 ssl crt /etc/link/\n", "/etc/haproxy/certs", "HAProxy"},
		"file in the directory":   {"/etc/haproxy/haproxy.cfg", "bind :443 ssl crt /etc/haproxy/certs/web.pem\n", "/etc/haproxy/certs", ""},
		"in a comment":            {"/etc/haproxy/haproxy.cfg", "# bind :443 ssl crt /etc/haproxy/certs/\n", "/etc/haproxy/certs", ""},
		"CAs":                     {"/etc/haproxy/haproxy.cfg", "server a ca-file /etc/haproxy/certs\n", "/etc/haproxy/certs", ""},
		"crt without an argument": {"/etc/haproxy/haproxy.cfg", "bind :443 ssl crt\n", "/etc/haproxy/certs", ""},
		"registry directory":      {"/etc/docker/daemon.json", "{}", "/etc/docker/certs.d/registry.example", "Docker or Podman"},
		"unrelated program":       {"/etc/nginx/nginx.conf", "ssl_certificate /etc/nginx/omen/web.pem;", "/etc/nginx/omen", ""},
	} {
		root := t.TempDir()
		for _, dir := range []string{filepath.Dir(tc.file), "/etc/haproxy/certs"} {
			must.OK(t, os.MkdirAll(filepath.Join(root, dir), 0o755))
		}
		must.OK(t, os.Symlink("haproxy/certs", filepath.Join(root, "etc/link")))
		must.OK(t, os.WriteFile(filepath.Join(root, tc.file), []byte(tc.text), 0o600))
		if got, ok := FindReader(root, tc.dir); ok != (tc.want != "") || ok && got.Name != tc.want {
			t.Errorf("%s: %+v, %v", name, got, ok)
		}
	}
}
