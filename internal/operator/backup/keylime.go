// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"context"
	"fmt"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/util/errhint"
)

const (
	// VerifierDatabase is the default name of the verifier's file in [KeylimeData].
	VerifierDatabase  = "cv_data.sqlite"
	registrarDatabase = "reg_data.sqlite"

	keylimeDataDir = "/var/lib/keylime" // on the host, or in a container
	certStore      = "tpm_cert_store"   // in keylimeDataDir
	quadletDir     = "/etc/containers/systemd"
)

// A keylimeServer is the verifier or the registrar.
type keylimeServer struct {
	keylime.Profile
	database string
}

// keylimeServers returns the servers that the machine may run. Anything can start a server, so it is enough
// that omen-agent has configured it, or that it has created its database.
func (m Machine) keylimeServers() (servers []keylimeServer) {
	databases := map[string]string{keylime.Verifier: VerifierDatabase, keylime.Registrar: registrarDatabase}
	for _, profile := range keylime.Profiles() {
		database, isServer := databases[profile.Name]
		if !isServer {
			continue
		}
		traces := []string{quadletOf(profile), path.Join(keylime.ConfigDir, profile.Component+".conf.d", keylime.DropInFile), path.Join(keylimeDataDir, database)}
		hasTrace := slices.ContainsFunc(traces, func(name string) bool { return exists(m.Path(name)) })
		if hasTrace || slices.ContainsFunc(profile.Units, m.isEnabled) {
			servers = append(servers, keylimeServer{profile, database})
		}
	}
	return servers
}

func quadletOf(profile keylime.Profile) string {
	return quadletDir + "/" + profile.Program + ".container"
}

func (m Machine) isEnabled(unit string) bool {
	links, _ := filepath.Glob(m.Path("/etc/systemd/system/*.wants/" + unit)) // the pattern is valid
	return len(links) > 0
}

func (c *collector) addKeylime(ctx context.Context) {
	servers := c.keylimeServers()
	if len(servers) == 0 {
		return
	}
	c.manifest.Keylime = new(KeylimePart)
	c.savePart("Keylime's settings", func() error { return c.addKeylimeSettings(servers) })
	c.savePart("Keylime's databases", func() error { return c.addKeylimeData(ctx, servers) })
}

var imageTagPattern = regexp.MustCompile(`(?m)^Image=\S+:([A-Za-z0-9_][A-Za-z0-9._-]*)\s*$`)

func (c *collector) addKeylimeSettings(servers []keylimeServer) error {
	for _, server := range servers {
		quadlet, err := readOptional(c.Path(quadletOf(server.Profile)))
		c.fail(err)
		if match := imageTagPattern.FindSubmatch(quadlet); match != nil {
			c.manifest.Keylime.Tag = string(match[1])
		}
		c.addTree(KeylimeSettings, quadletOf(server.Profile), nil)
	}
	// The Keylime agent's settings and the certificates belong to the machine's old TPM.
	c.addTree(KeylimeSettings, "/etc/keylime", func(name string) bool {
		return name == keylime.CertsDir || strings.HasPrefix(path.Base(name), "agent.conf")
	})
	return nil
}

const missingDatabaseHint = "if the server keeps its data elsewhere, as in a container of your own, " + keylimeDataDir + " must be a symlink to that directory. " +
	`If the server has left this machine, see "Move Keylime's servers to another host" in /usr/share/doc/omen/docs/keylime.md`

func (c *collector) addKeylimeData(ctx context.Context, servers []keylimeServer) error {
	dir, err := c.KeylimeDataDir(ctx)
	if err != nil {
		return err
	}
	for _, server := range servers {
		c.fail(c.addServerDatabase(ctx, server, dir))
	}
	isOutsideStore := func(name string) bool { return !strings.HasPrefix(name+"/", "/"+certStore+"/") }
	return untrustedTree{collector: c, group: KeylimeData, title: "Keylime's " + certStore, skip: isOutsideStore}.add("/", dir)
}

func (c *collector) addServerDatabase(ctx context.Context, server keylimeServer, dataDir string) error {
	name, file, err := c.findDatabase(server, dataDir)
	if err != nil {
		return err
	}
	if file == "" {
		c.leaveOut("the " + server.Component + "'s database, which is on a database server")
		return nil
	}
	if !exists(file) {
		return errhint.Errorf(missingDatabaseHint, "the %s's database %s does not exist", server.Component, file)
	}
	if server.Name == keylime.Verifier && c.ownsDatabase(file, dataDir) {
		if err := UseWriteAheadLog(ctx, file); err != nil {
			return err
		}
	}
	return c.addDatabase(ctx, name, file)
}

// findDatabase returns the name of a server's database in [KeylimeData], and its file. The file is "" for a
// database server.
func (m Machine) findDatabase(server keylimeServer, dataDir string) (name, file string, err error) {
	settings, err := server.Load(m.Path("/"))
	if err != nil {
		return "", "", err
	}
	url := settings.Get("database_url", "sqlite")
	file, isFile := strings.CutPrefix(url, "sqlite:///")
	inDataDir, isInDataDir := strings.CutPrefix(file, keylimeDataDir+"/")
	switch {
	case url == "sqlite":
		return server.database, filepath.Join(dataDir, server.database), nil
	case !isFile:
		return server.database, "", nil
	case isInDataDir:
		return inDataDir, filepath.Join(dataDir, inDataDir), nil
	}
	return server.database, m.Path(file), nil
}

// findVerifierDatabase returns no file unless the machine has a verifier whose SQLite database exists.
func (m Machine) findVerifierDatabase(ctx context.Context) (file, dataDir string, err error) {
	servers := m.keylimeServers()
	i := slices.IndexFunc(servers, func(s keylimeServer) bool { return s.Name == keylime.Verifier })
	if i < 0 {
		return "", "", nil
	}
	if dataDir, err = m.KeylimeDataDir(ctx); err != nil {
		return "", "", err
	}
	if _, file, err = m.findDatabase(servers[i], dataDir); err != nil || !exists(file) {
		return "", "", err
	}
	return file, dataDir, nil
}

// VerifierDatabaseName returns the name that the verifier's database has in [KeylimeData] under the machine's settings.
func (m Machine) VerifierDatabaseName() (string, error) {
	profile, _ := keylime.Find(keylime.Verifier) // a built-in profile
	name, _, err := m.findDatabase(keylimeServer{profile, VerifierDatabase}, keylimeDataDir)
	return name, err
}

// KeylimeDataDir returns the directory of the host in which Keylime's servers keep their databases.
func (m Machine) KeylimeDataDir(ctx context.Context) (string, error) {
	quadlets, _ := filepath.Glob(m.Path(quadletDir + "/keylime_*.container")) // the pattern is valid
	if len(quadlets) > 0 {
		return RunProgram(ctx, "podman", "volume", "inspect", "--format", "{{.Mountpoint}}", "keylime")
	}
	unit, err := readOptional(m.Path("/etc/systemd/system/keylime_verifier.service"))
	if err != nil {
		return "", err
	}
	if strings.Contains(string(unit), "docker compose") {
		return composeDataDir(ctx)
	}
	return m.Path(keylimeDataDir), nil
}

// composeDataDir asks Docker for the volume of the project that keylime_verifier.service runs.
func composeDataDir(ctx context.Context) (string, error) {
	const mountFormat = `{{range .Mounts}}{{if eq .Destination "` + keylimeDataDir + `"}}{{.Source}}{{end}}{{end}}`
	project, err := RunProgram(ctx, "systemctl", "show", "--value", "--property=WorkingDirectory", "keylime_verifier.service")
	if err != nil {
		return "", err
	}
	containers, err := RunProgram(ctx, "docker", "ps", "--all", "--quiet", "--filter", "label=com.docker.compose.project.working_dir="+project)
	if err != nil {
		return "", err
	}
	for container := range strings.FieldsSeq(containers) {
		if dir, err := RunProgram(ctx, "docker", "inspect", "--format", mountFormat, container); dir != "" || err != nil {
			return dir, err
		}
	}
	return "", fmt.Errorf("no container of the Compose project in %s has a volume at %s", project, keylimeDataDir)
}
