// SPDX-License-Identifier: Apache-2.0

package program

// EquivalentUnits returns the units under which packages run the service of a built-in profile, or
// nil if there is only one. These units share a configuration or data, so only one of them may run.
//
// The list omits template instances, which are separate services. It also omits Debian's
// postgresql.service and postfix.service, which stay active while their instances are stopped.
func EquivalentUnits(profile string) []string {
	return map[string][]string{
		"apache":        {"apache2.service", "httpd.service"},
		"bind":          {"named.service", "named-chroot.service", "named-pkcs11.service"},
		"caddy":         {"caddy.service", "caddy-api.service"},
		"nats":          {"nats-server.service", "nats.service"},
		"nginx":         {"nginx.service", "nginx-debug.service"},
		"node-exporter": {"prometheus-node-exporter.service", "node_exporter.service"},
		"redis":         {"redis-server.service", "redis.service"},
	}[profile]
}
