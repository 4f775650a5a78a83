// SPDX-License-Identifier: Apache-2.0

package config

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/util/bom"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/safetoml"
)

// maxFileSize is the maximum size of agent.toml or a profile file, in bytes.
const maxFileSize = 256 << 10

// maxUnknownKeys is the number of unknown keys that are reported. Finding the line of each reads the whole file.
const maxUnknownKeys = 20

// maxCertificateTables is the number of [[certificate]] tables above which none is checked. Finding the line of
// each error reads the whole file.
const maxCertificateTables = 2 * attest.MaxKeys

// Load reads and validates the configuration at path. Any error is an *Error.
func Load(path string) (*Config, error) { return LoadAs(path, path) }

// LoadAs is like [Load], but reads file and treats it as if it were located at path. Callers use it
// to validate a new configuration before they move it into place.
func LoadAs(file, path string) (*Config, error) {
	text, err := ReadTrustedFile(file)
	if err != nil {
		return nil, err
	}
	return parse(path, text)
}

// parse decodes and validates text as the configuration at path. It returns only the first error.
func parse(path string, text []byte) (*Config, error) {
	c, errs := parsePartial(path, text)
	if len(errs) > 0 {
		return nil, errs[0]
	}
	return c, nil
}

// LoadPartial returns the valid parts of the configuration at path, and an *Error for each invalid
// part. It is meant for diagnosing a host that is only partly set up. Renewals must use [Load].
func LoadPartial(path string) (*Config, []error) {
	text, err := ReadTrustedFile(path)
	if err != nil {
		return defaultConfig(), []error{err}
	}
	return parsePartial(path, text)
}

func parsePartial(path string, text []byte) (*Config, []error) {
	c, unknownKeyErrs, err := decode(path, text)
	if err != nil {
		return defaultConfig(), []error{err}
	}
	return c, append(unknownKeyErrs, c.validateAndPrune()...)
}

// defaultConfig returns a configuration that contains only the default values.
func defaultConfig() *Config {
	c := new(Config)
	c.applyDefaults()
	return c
}

// Read decodes the configuration at path without validating its values. It is meant for early boot,
// when the files that the configuration refers to may not be mounted yet. The caller must validate
// each value that it uses. If the file does not exist, the error wraps os.ErrNotExist.
func Read(path string) (*Config, error) {
	text, err := ReadTrustedFile(path)
	if err != nil {
		return nil, err
	}
	c, _, err := decode(path, text)
	return c, err
}

// LoadTPM loads and validates only the [tpm] table, for commands that an operator runs before the
// rest of the configuration exists. If the file does not exist, it returns the defaults.
func LoadTPM(path string) (*TPM, error) {
	c, err := Read(path)
	if errors.Is(err, os.ErrNotExist) {
		c = defaultConfig()
	} else if err != nil {
		return nil, err
	}
	if verr := c.checkTPM(); verr != nil {
		return nil, c.withLocation(verr)
	}
	return &c.TPM, nil
}

// ParseDraft parses text as a proposed configuration for path. It validates only the
// program-related settings, including those from profile files. Settings that come from the fleet
// may still be missing. Any error is an *Error.
func ParseDraft(path string, text []byte) (*Config, error) {
	c, _, err := decode(path, text)
	if err != nil {
		return nil, err
	}
	for i := range c.Certificates {
		if verr := c.Certificates[i].checkProgram(i); verr != nil {
			return nil, c.withLocation(verr)
		}
	}
	return c, nil
}

// decode parses text as the agent.toml at path and applies the defaults. It returns a separate
// error for each of the first unknown keys.
func decode(path string, text []byte) (c *Config, unknownKeyErrs []error, err error) {
	return decodeInto(&Config{path: path, text: text})
}

func decodeInto(c *Config) (_ *Config, unknownKeyErrs []error, err error) {
	path, text := c.path, c.text
	meta, err := safetoml.Decode(string(text), c)
	if err != nil {
		return nil, nil, syntaxError(path, err)
	}
	if len(c.Certificates) > maxCertificateTables {
		return nil, nil, c.withLocation(c.tooManyCertificates())
	}
	unknownKeys := meta.Undecoded()
	for _, key := range unknownKeys[:min(len(unknownKeys), maxUnknownKeys)] {
		unknownKeyErrs = append(unknownKeyErrs, unknownKeyError(path, text, key))
	}
	c.applyDefaults()
	return c, unknownKeyErrs, nil
}

// errReadableByOthers means that a secret file is accessible to users other than its owner.
var errReadableByOthers = errors.New("can be read by users other than its owner")

// ReadTrustedFile reads a file after verifying that only root can have written it or redirected its
// path. Any error is an *Error.
func ReadTrustedFile(path string) (text []byte, err error) {
	resolved, err := resolveTrustedPath(path)
	if err == nil {
		text, _, err = safefs.ReadFileChecked(resolved, maxFileSize, func(info os.FileInfo) error { return safefs.CheckRootOwned(resolved, info) })
	}
	if err != nil {
		return nil, &Error{File: path, Err: err, Hint: permissionHint(path, err)}
	}
	return NormalizeText(text), nil
}

// NormalizeText removes a byte order mark, and the no-break spaces of text that was copied from a web page.
func NormalizeText(text []byte) []byte {
	return bytes.ReplaceAll(bom.Decode(text), []byte("\u00a0"), []byte(" "))
}

// resolveTrustedPath resolves the symlinks in path. It fails if a user other than root could redirect
// the path.
func resolveTrustedPath(path string) (string, error) {
	if !filepath.IsAbs(path) {
		cwd, err := os.Getwd()
		if err != nil {
			return "", err
		}
		path = cwd + "/" + path
	}
	resolved, _, err := safefs.ResolveTrusted("/", path)
	return resolved, err
}

// resolveTrustedFile is like resolveTrustedPath, but also requires a regular file that only root can
// write. If isSecret is true, only the file's owner may have access to it.
func resolveTrustedFile(path string, isSecret bool) (string, error) {
	resolved, err := resolveTrustedPath(path)
	if err != nil {
		return "", err
	}
	info, err := os.Lstat(resolved)
	switch {
	case err != nil:
		return "", err
	case !info.Mode().IsRegular():
		return "", fmt.Errorf("%s is not a file", path)
	case isSecret && info.Mode().Perm()&0o077 != 0:
		return "", fmt.Errorf("%s %w", resolved, errReadableByOthers)
	}
	return resolved, safefs.CheckRootOwned(resolved, info)
}

// resolveTrustedExecutable is like resolveTrustedPath, but also requires that only root can write the
// target. The target may be of any file type.
func resolveTrustedExecutable(path string) (string, error) {
	resolved, err := resolveTrustedPath(path)
	if err != nil {
		return "", err
	}
	info, err := os.Lstat(resolved)
	if err != nil {
		return "", err
	}
	return resolved, safefs.CheckRootOwned(resolved, info)
}

// errIfUntrusted returns err if it is safefs.ErrUntrusted, and nil otherwise. It takes the results
// of resolveTrustedPath or resolveTrustedExecutable. A missing path is acceptable, because its
// existing parent directories have passed the check.
func errIfUntrusted(_ string, err error) error {
	if errors.Is(err, safefs.ErrUntrusted) {
		return err
	}
	return nil
}

func permissionHint(path string, err error) string {
	switch {
	case errors.Is(err, os.ErrNotExist):
		return `create it with "omen-agent join", or name another file with --config. For an example, run "man agent.toml"`
	case errors.Is(err, safefs.ErrUntrusted):
		return "omen-agent reads only files that no user but root can change or replace"
	case errors.Is(err, errReadableByOthers):
		return "omen-agent needs a file that only root can read. Another program that needs the content must have its own copy"
	case errors.Is(err, os.ErrPermission) && os.Geteuid() != 0:
		return "run the command as root"
	case errors.Is(err, safefs.ErrTooLarge):
		return "shorten " + path + ", or check that it is the right file"
	default:
		return "make " + path + " readable"
	}
}

// Error describes a problem in a configuration file, with its location and a hint on how to fix it.
type Error struct {
	File string
	Line int // 0 if the error is not tied to a line
	Err  error
	Hint string
}

// Error returns the message in the format "file:line: cause".
func (e *Error) Error() string {
	if e.Line == 0 {
		return fmt.Sprintf("%s: %v", e.File, e.Err)
	}
	return fmt.Sprintf("%s:%d: %v", e.File, e.Line, e.Err)
}

// Unwrap returns the underlying error.
func (e *Error) Unwrap() error { return e.Err }
