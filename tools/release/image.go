// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"compress/gzip"
	"io"
	"io/fs"
	"os"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

const license = "Apache-2.0" // an SPDX identifier

// imageSuffix ends the name of the OCI image file.
const imageSuffix = "_oci.tar"

// writeImage writes a tar archive of an OCI image layout. The layout has a single index, which is
// named after the version and lists one image per platform. See "Image Layout" and "Annotations" in
// the OCI image specification 1.1.
func (r release) writeImage(binaries []binary) error {
	index := mutate.IndexMediaType(empty.Index, types.OCIImageIndex)
	for _, b := range binaries {
		image, err := r.buildImage(b)
		if err != nil {
			return err
		}
		index = mutate.AppendManifests(index, mutate.IndexAddendum{
			Add: image, Platform: &b.platform,
		})
	}
	annotated, ok := mutate.Annotations(index, r.annotations()).(v1.ImageIndex)
	if !ok {
		panic("an index with annotations is an index")
	}
	entries, err := r.layoutEntries(annotated)
	if err != nil {
		return err
	}
	archive, err := packTar(entries, r.Date)
	if err != nil {
		return err
	}
	return r.Write(pluginName+imageSuffix, archive)
}

// buildImage returns an image that contains only the binary, in its root directory. OpenBao
// extracts the file that the entry point names.
func (r release) buildImage(b binary) (v1.Image, error) {
	files, err := packTar([]entry{{pluginName, 0o755, b.Content}}, r.Date)
	if err != nil {
		return nil, err
	}
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(files)), nil
	}, tarball.WithMediaType(types.OCILayer), tarball.WithCompressionLevel(gzip.BestCompression))
	if err != nil {
		return nil, err
	}
	image := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	if image, err = mutate.Append(image, mutate.Addendum{
		Layer: layer, History: v1.History{Created: v1.Time{Time: r.Date}, CreatedBy: "COPY " + pluginName + " /"},
	}); err != nil {
		return nil, err
	}
	config, err := image.ConfigFile()
	if err != nil {
		return nil, err
	}
	config = config.DeepCopy()
	config.OS = b.platform.OS
	config.Architecture = b.platform.Architecture
	config.Variant = b.platform.Variant
	config.Created = v1.Time{Time: r.Date}
	config.Config = v1.Config{Entrypoint: []string{"/" + pluginName}, Labels: r.annotations()}
	return mutate.ConfigFile(image, config)
}

func (r release) annotations() map[string]string {
	return map[string]string{
		"org.opencontainers.image.title":       pluginName,
		"org.opencontainers.image.description": "OpenBao auth method for hosts that prove their TPM",
		"org.opencontainers.image.version":     r.Version,
		"org.opencontainers.image.created":     r.Date.Format(time.RFC3339),
		"org.opencontainers.image.licenses":    license,
	}
}

// layoutEntries returns the files of an OCI image layout that contains index.
func (r release) layoutEntries(index v1.ImageIndex) (entries []entry, err error) {
	dir, err := os.MkdirTemp("", "release-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	path, err := layout.Write(dir, empty.Index)
	if err != nil {
		return nil, err
	}
	name := map[string]string{"org.opencontainers.image.ref.name": r.Version}
	if err := path.AppendIndex(index, layout.WithAnnotations(name)); err != nil {
		return nil, err
	}
	files := os.DirFS(dir)
	err = fs.WalkDir(files, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		content, err := fs.ReadFile(files, name)
		entries = append(entries, entry{name, 0o644, content})
		return err
	})
	return entries, err
}
