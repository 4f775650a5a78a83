// SPDX-License-Identifier: Apache-2.0

package program

import (
	"bytes"
	"crypto/sha256"
	"debug/buildinfo"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"runtime/debug"
	"strings"
	"time"

	cdx "github.com/CycloneDX/cyclonedx-go"
)

// BOM returns a CycloneDX SBOM of the modules that are listed in the program's build info. It omits
// the serial number, which would have to be random.
func (p Program) BOM(date time.Time) ([]byte, error) {
	bom := cdx.NewBOM()
	application := p.applicationComponent()
	bom.Metadata = &cdx.Metadata{
		Timestamp:  date.Format(time.RFC3339),
		Lifecycles: &[]cdx.Lifecycle{{Phase: cdx.LifecyclePhaseBuild}},
		Component:  &application,
	}
	components := []cdx.Component{stdlibComponent(p.Info)}
	for _, module := range linkedModules(p.Info) {
		library, err := libraryComponent(module)
		if err != nil {
			return nil, err
		}
		components = append(components, library)
	}
	var references []string
	for _, c := range components {
		references = append(references, c.BOMRef)
	}
	bom.Components = &components
	bom.Dependencies = &[]cdx.Dependency{{Ref: application.BOMRef, Dependencies: &references}}
	var out bytes.Buffer
	encoder := cdx.NewBOMEncoder(&out, cdx.BOMFileFormatJSON).SetPretty(true).SetEscapeHTML(false)
	err := encoder.EncodeVersion(bom, cdx.SpecVersion1_6)
	return out.Bytes(), err
}

func (p Program) applicationComponent() cdx.Component {
	sum := sha256.Sum256(p.Content)
	reference := fmt.Sprintf("pkg:golang/%s@%s?goarch=%s&goos=linux#cmd/%s", p.Info.Main.Path, p.Version, p.Arch, p.Name)
	return cdx.Component{
		BOMRef: reference, PackageURL: reference, Type: cdx.ComponentTypeApplication, Name: p.Name, Version: p.Version,
		Hashes:   &[]cdx.Hash{{Algorithm: cdx.HashAlgoSHA256, Value: hex.EncodeToString(sum[:])}},
		Licenses: &cdx.Licenses{{License: &cdx.License{ID: license}}},
	}
}

// stdlibComponent describes Go's standard library under the name that vulnerability databases use.
func stdlibComponent(info *buildinfo.BuildInfo) cdx.Component {
	version := strings.TrimPrefix(info.GoVersion, "go")
	reference := "pkg:golang/stdlib@" + version
	return cdx.Component{
		BOMRef: reference, PackageURL: reference, Type: cdx.ComponentTypeLibrary, Name: "stdlib", Version: version,
		Scope: cdx.ScopeRequired,
	}
}

// libraryComponent describes a module. Its hash is the go.sum hash of the module's files (Hash1 in
// golang.org/x/mod/sumdb/dirhash).
func libraryComponent(module *debug.Module) (cdx.Component, error) {
	encoded, found := strings.CutPrefix(module.Sum, "h1:")
	sum, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil || !found || len(sum) != sha256.Size {
		return cdx.Component{}, fmt.Errorf("sum %q of %s", module.Sum, module.Path)
	}
	reference := packageURL(module.Path, module.Version)
	return cdx.Component{
		BOMRef: reference, PackageURL: reference, Type: cdx.ComponentTypeLibrary, Name: module.Path, Version: module.Version,
		Scope:  cdx.ScopeRequired,
		Hashes: &[]cdx.Hash{{Algorithm: cdx.HashAlgoSHA256, Value: hex.EncodeToString(sum)}},
	}, nil
}

// packageURL returns a module's purl, lowercased and escaped as
// https://github.com/package-url/purl-spec requires for the type golang.
func packageURL(path, version string) string {
	return "pkg:golang/" + strings.ToLower(path) + "@" + strings.ReplaceAll(version, "+", "%2B")
}

// linkedModules returns the modules that are linked into a binary, with replace directives applied.
func linkedModules(info *buildinfo.BuildInfo) []*debug.Module {
	var modules []*debug.Module
	for _, module := range info.Deps {
		if module.Replace != nil {
			module = module.Replace
		}
		modules = append(modules, module)
	}
	return modules
}
