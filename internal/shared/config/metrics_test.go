// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
)

func configWithMetrics(line string) string {
	return strings.Replace(baseConfig, "[[certificate]]", "[metrics]\n"+line+"\n\n[[certificate]]", 1)
}

func TestMetricsAreOffByDefault(t *testing.T) {
	c, err := loadText(t, baseConfig)
	if err != nil || c.Metrics != (Metrics{}) {
		t.Errorf("%+v, %v", c.Metrics, err)
	}
}

func TestValidMetricsSettingsAreAccepted(t *testing.T) {
	for line, want := range map[string]Metrics{
		`textfile = "/var/lib/prometheus/node-exporter/omen-agent.prom"`: {Textfile: "/var/lib/prometheus/node-exporter/omen-agent.prom"},
		`listen = "127.0.0.1:9464"`:                                      {Listen: "127.0.0.1:9464"},
		`listen = "127.8.0.1:1"`:                                         {Listen: "127.8.0.1:1"},
		`listen = "[::1]:9464"`:                                          {Listen: "[::1]:9464"},
	} {
		if c, err := loadText(t, configWithMetrics(line)); err != nil || c.Metrics != want {
			t.Errorf("%s: %v", line, err)
		}
	}
}

func TestInvalidMetricsSettingsAreRejected(t *testing.T) {
	for line, wantErr := range map[string]string{
		`listen = "0.0.0.0:9464"`:                       "can be reached from other hosts",
		`listen = "[::]:9464"`:                          "can be reached from other hosts",
		`listen = "10.10.2.62:9464"`:                    "can be reached from other hosts",
		`listen = ":9464"`:                              `listen = ":9464"`,
		`listen = "127.0.0.1:0"`:                        `listen = "127.0.0.1:0"`,
		`listen = "127.0.0.1"`:                          `listen = "127.0.0.1"`,
		`textfile = "omen.prom"`:                        `textfile = "omen.prom"`,
		`textfile = "/omen.prom"`:                       `textfile = "/omen.prom"`,
		`textfile = "/srv/../x/o.prom"`:                 `textfile = "/srv/../x/o.prom"`,
		`textfile = "/srv/omen.txt"`:                    `textfile = "/srv/omen.txt"`,
		`textfile = "/srv/.prom"`:                       `textfile = "/srv/.prom"`,
		`textfile = "/var/lib/omen-agent/state/o.prom"`: "reserved for omen-agent",
		`listener = "127.0.0.1:9464"`:                   "unknown key",
	} {
		_, err := loadText(t, configWithMetrics(line))
		var e *Error
		if !errors.As(err, &e) || !strings.Contains(e.Error(), wantErr) || e.Hint == "" || e.Line != 10 {
			t.Errorf("%s: %v", line, err)
		}
	}
}

// TestLoadPartialDropsInvalidMetrics checks that LoadPartial reports an invalid [metrics] table and
// still returns the rest of the configuration.
func TestLoadPartialDropsInvalidMetrics(t *testing.T) {
	dir := newConfigDir(t)
	path := filepath.Join(dir, "agent.toml")
	writeFile(t, path, strings.ReplaceAll(configWithMetrics(`listen = "0.0.0.0:9464"`), "DIR", dir), 0o644)
	c, errs := LoadPartial(path)
	if len(errs) != 1 || !strings.Contains(errs[0].Error(), "can be reached from other hosts") || c.Metrics != (Metrics{}) || len(c.Certificates) != 2 {
		t.Errorf("%v, %+v", errs, c.Metrics)
	}
}
