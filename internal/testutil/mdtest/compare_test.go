// SPDX-License-Identifier: Apache-2.0

package mdtest

import (
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestDiffJSON(t *testing.T) {
	const id, otherID = "8f434346648f6b96df89dda901c5176b10a6d83961dd3c1ac88b59b2dc327aa4", "2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae"
	for name, tc := range map[string]struct {
		sample, response string
		wantMatch        bool
	}{
		"equal":                          {`{"a": [1, true, "x"]}`, `{"a": [1, true, "x"]}`, true},
		"different value":                {`{"a": "off"}`, `{"a": "on"}`, false},
		"different number":               {`{"a": 120}`, `{"a": 121}`, false},
		"different type":                 {`{"a": 1}`, `{"a": "1"}`, false},
		"null for a list":                {`{"a": []}`, `{"a": null}`, false},
		"extra key":                      {`{"a": 1}`, `{"a": 1, "b": 2}`, false},
		"missing key":                    {`{"a": 1, "b": 2}`, `{"a": 1}`, false},
		"a longer list":                  {`{"a": [1]}`, `{"a": [1, 2]}`, false},
		"different time":                 {`{"a": "2026-11-24T07:55:25Z"}`, `{"a": "2027-01-01T00:00:00.5Z"}`, true},
		"no time":                        {`{"a": "2026-11-24T07:55:25Z"}`, `{"a": ""}`, false},
		"different digest":               {`{"a": "` + id + `"}`, `{"a": "` + otherID + `"}`, true},
		"no digest":                      {`{"a": "` + id + `"}`, `{"a": "abc"}`, false},
		"a TPM ID":                       {`{"a": "` + id + `"}`, `{"a": "sha256-` + id + `"}`, false},
		"a digest as key":                {`{"` + id + `": 1}`, `{"` + otherID + `": 1}`, true},
		"wildcard":                       {`{"a": "b.AAAA…"}`, `{"a": "b.BBBB-CC"}`, true},
		"wildcard with different prefix": {`{"a": "b.AAAA…"}`, `{"a": "s.BBBB"}`, false},
		"envelope":                       {`{"data": {}}`, `{"data": {}, "request_id": "x", "warnings": null}`, true},
		"a warning":                      {`{"data": {}}`, `{"data": {}, "warnings": ["x"]}`, false},
	} {
		t.Run(name, func(t *testing.T) {
			sample, err := ParseResponse(tc.sample)
			must.OK(t, err)
			response, err := ParseResponse(tc.response)
			must.OK(t, err)
			if diffs := DiffJSON(sample, response); (len(diffs) == 0) != tc.wantMatch {
				t.Errorf("%s matches %s: %t, %v", tc.sample, tc.response, !tc.wantMatch, diffs)
			}
		})
	}
}

func TestParseBlocks(t *testing.T) {
	page := "# A\n## B\n### Sample payload\n```json\n{}\n```\n### C\n1. x\n   ```sh\n   y\n   ```\n"
	blocks := ParseBlocks(page, "Sample payload")
	if len(blocks) != 2 {
		t.Fatalf("%+v", blocks)
	}
	for i, want := range []Block{
		{Section: "B", Part: "Sample payload", Lang: "json", Text: "{}\n", Line: 4},
		{Section: "C", Lang: "sh", Text: "   y\n", Line: 9},
	} {
		got := blocks[i]
		if page[got.Start:got.End] != want.Text || !strings.HasSuffix(page[:got.Start], "```"+want.Lang+"\n") {
			t.Errorf("block %d is at %d to %d", i, got.Start, got.End)
		}
		got.Start, got.End = 0, 0
		if got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}
