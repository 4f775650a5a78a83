// SPDX-License-Identifier: Apache-2.0

package repo

import (
	"encoding/xml"
	"fmt"
	"path"
	"slices"
	"time"

	"funlab.casa/omen/tools/signing"
)

// repomd is repodata/repomd.xml, the index of the other metadata files.
type repomd struct {
	XMLName  xml.Name     `xml:"http://linux.duke.edu/metadata/repo repomd"`
	Revision int64        `xml:"revision"`
	Data     []repomdData `xml:"data"`
}

type repomdData struct {
	Type         string   `xml:"type,attr"`
	Checksum     checksum `xml:"checksum"`
	OpenChecksum checksum `xml:"open-checksum"`
	Location     location `xml:"location"`
	Timestamp    int64    `xml:"timestamp"`
	Size         int      `xml:"size"`
	OpenSize     int      `xml:"open-size"`
}

type checksum struct {
	Type  string `xml:"type,attr"`
	PkgID string `xml:"pkgid,attr,omitempty"`
	Value string `xml:",chardata"`
}

type location struct {
	Href string `xml:"href,attr"`
}

// indexRPM returns the contents of repodata/.
func indexRPM(rpms []file, date time.Time, key *signing.Key) ([]file, error) {
	packages, lists, err := describeRPMs(rpms)
	if err != nil {
		return nil, err
	}
	var indexes []file
	root := repomd{Revision: date.Unix()}
	for _, metadata := range []struct {
		kind     string
		document any
	}{{"primary", packages}, {"filelists", lists}} {
		index, entry, err := encodeMetadata(metadata.kind, metadata.document, date)
		if err != nil {
			return nil, err
		}
		indexes = append(indexes, index)
		root.Data = append(root.Data, entry)
	}
	index, err := encodeXML("repodata/repomd.xml", root)
	if err != nil {
		return nil, err
	}
	indexes = append(indexes, index)
	if key == nil {
		return indexes, nil
	}
	signature, err := key.SignArmored(index.content)
	if err != nil {
		return nil, fmt.Errorf("sign %s: %w", index.name, err)
	}
	return append(indexes, file{index.name + ".asc", signature}), nil
}

// encodeMetadata returns a compressed metadata file and its entry in repomd.xml. The file is named
// after its checksum, so that a cache never serves it with another release's repomd.xml.
func encodeMetadata(kind string, document any, date time.Time) (file, repomdData, error) {
	uncompressed, err := encodeXML(kind+".xml", document)
	if err != nil {
		return file{}, repomdData{}, err
	}
	compressed, err := compress(uncompressed)
	if err != nil {
		return file{}, repomdData{}, err
	}
	compressed.name = path.Join("repodata", compressed.checksum()+"-"+compressed.name)
	return compressed, repomdData{
		Type:         kind,
		Checksum:     checksum{Type: "sha256", Value: compressed.checksum()},
		OpenChecksum: checksum{Type: "sha256", Value: uncompressed.checksum()},
		Location:     location{compressed.name},
		Timestamp:    date.Unix(),
		Size:         len(compressed.content),
		OpenSize:     len(uncompressed.content),
	}, nil
}

func encodeXML(name string, document any) (file, error) {
	body, err := xml.MarshalIndent(document, "", "  ")
	if err != nil {
		return file{}, fmt.Errorf("encode %s: %w", name, err)
	}
	return file{name, slices.Concat([]byte(xml.Header), body, []byte("\n"))}, nil
}
