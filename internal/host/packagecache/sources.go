// SPDX-License-Identifier: Apache-2.0

package packagecache

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/shared/savedpaths"
	"funlab.casa/omen/internal/util/safefs"
)

// SourcesDir holds the apt sources that hosts use besides those of the tenant's host.
const SourcesDir = savedpaths.PackageSources

// An aptConfig is a copy of apt's configuration. The daemon makes it, because the unit cannot read files
// that hold passwords.
type aptConfig struct {
	Sources  map[string]string // by path
	Auth     string            // see apt_auth.conf(5)
	Settings string            // see apt.conf(5)
}

func readSources(root string) (map[string]string, error) {
	return readParts(root, "/etc/apt/sources.list", []string{"/etc/apt/sources.list.d", SourcesDir}, ".list", ".sources")
}

func readAptConfig(root string) (aptConfig, error) {
	sources, err := readSources(root)
	if err != nil {
		return aptConfig{}, err
	}
	auth, err := readParts(root, "/etc/apt/auth.conf", []string{"/etc/apt/auth.conf.d"}, "", ".conf")
	if err != nil {
		return aptConfig{}, err
	}
	const mainFile = "/etc/apt/apt.conf"
	settings, err := readParts(root, mainFile, []string{mainFile + ".d"}, "", ".conf")
	if err != nil {
		return aptConfig{}, err
	}
	overrides := settings[mainFile] // apt reads this file last
	delete(settings, mainFile)
	return aptConfig{Sources: sources, Auth: concatenate(auth), Settings: concatenate(settings) + overrides}, nil
}

// readParts reads the file main, and the files in dirs that apt would read, given their extensions.
func readParts(root, main string, dirs []string, extensions ...string) (map[string]string, error) {
	const nameCharacters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_-:."
	paths := []string{main}
	for _, dir := range dirs {
		entries, err := os.ReadDir(filepath.Join(root, dir))
		if safefs.IgnoreNotExist(err) != nil {
			return nil, err
		}
		for _, entry := range entries {
			name := entry.Name()
			isValid := name[0] != '.' && strings.Trim(name, nameCharacters) == ""
			if isValid && slices.Contains(extensions, filepath.Ext(name)) {
				paths = append(paths, filepath.Join(dir, name))
			}
		}
	}
	parts := map[string]string{}
	for _, path := range paths {
		info, err := os.Stat(filepath.Join(root, path))
		isIrregular := err == nil && !info.Mode().IsRegular() // such as a symlink to /dev/null
		if isIrregular || errors.Is(err, fs.ErrNotExist) {
			continue
		}
		content, err := safefs.ReadFile(filepath.Join(root, path), maxFileSize)
		if err != nil {
			return nil, err
		}
		parts[path] = string(content)
	}
	return parts, nil
}

func concatenate(parts map[string]string) (text string) {
	for _, path := range slices.Sorted(maps.Keys(parts)) {
		text += parts[path] + "\n"
	}
	return text
}

// A sourceFile is the usable part of one file of apt sources.
type sourceFile struct {
	path    string
	text    string // empty if no source is usable
	auth    string // the passwords from its URLs, in the format of apt_auth.conf(5)
	ignored int    // number of sources that are left out
}

// parseSourceFile leaves out each source whose signature apt would not verify, because apt reports a source
// with trusted=yes as trusted. It also leaves out installation media, which cannot be updated.
func parseSourceFile(path, text string) sourceFile {
	comment, separator := `(?m)#.*$`, "\n"
	if filepath.Ext(path) == ".sources" {
		comment, separator = `(?m)^#.*\n?`, "\n\n"
	}
	text = strings.ReplaceAll(text, "\r", "")
	text = regexp.MustCompile(comment).ReplaceAllString(text, "")
	harmless := regexp.MustCompile(`(?i)allow-[a-z-]+\s*[=:]\s*(no|false)(\s|]|$)`)
	unusable := regexp.MustCompile(`(?i)(^|[\s["])(trusted|allow-[a-z-]+|cdrom)\s*[=:]`)
	file := sourceFile{path: path}
	for source := range strings.SplitSeq(text, separator) {
		if strings.TrimSpace(source) == "" {
			continue
		}
		if unusable.MatchString(harmless.ReplaceAllString(source, "")) {
			file.ignored++
		} else {
			file.text += source + separator
		}
	}
	file.text = regexp.MustCompile(`https?://[^\s/]+@\S+`).ReplaceAllStringFunc(file.text, file.movePassword)
	return file
}

// movePassword returns a URL without its password, which would otherwise be an argument of apt-helper.
func (f *sourceFile) movePassword(address string) string {
	scheme, rest, _ := strings.Cut(address, "://")
	authority, _, _ := strings.Cut(rest, "/")
	end := strings.LastIndex(authority, "@")
	user, password, _ := strings.Cut(authority[:end], ":")
	address = scheme + "://" + rest[end+1:]
	f.auth += fmt.Sprintf("machine %s login %s", address, unescape(user))
	if password != "" {
		f.auth += " password " + unescape(password)
	}
	f.auth += "\n"
	return address
}

// unescape decodes a part of a URL. Like apt, it accepts a percent sign that starts no escape.
func unescape(text string) string {
	if decoded, err := url.PathUnescape(text); err == nil {
		return decoded
	}
	return text
}
