package command

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

// membersWith returns members m1, m2 and so on, which have announced the given formats.
func membersWith(formats ...int) (members []fleet.Member) {
	for i, f := range formats {
		members = append(members, fleet.Member{ID: fleet.MemberID(fmt.Sprint("m", i+1)), Format: f})
	}
	return members
}

// setFormat changes the format that introduced a command for the duration of a test.
func setFormat(t *testing.T, typ Type, format int) {
	t.Helper()
	before := commands[typ]
	t.Cleanup(func() { commands[typ] = before })
	commands[typ] = descriptor{name: before.name, format: format, newBody: before.newBody}
}

func TestCommonFormat(t *testing.T) {
	type testCase struct {
		name    string
		formats []int
		want    int
		older   []fleet.MemberID
	}
	cases := []testCase{
		{"no members", nil, Format, nil},
		{"all current", []int{Format, Format, Format}, Format, nil},
		{"one member is newer", []int{Format, Format + 1}, Format, nil},
	}
	if Format > 1 {
		cases = append(cases,
			testCase{"one member is older", []int{Format, Format - 1, Format}, Format - 1, []fleet.MemberID{"m2"}},
			testCase{"one has not announced a format", []int{0, Format, 1}, 1, []fleet.MemberID{"m1", "m3"}},
		)
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			got, older := CommonFormat(membersWith(tc.formats...))
			if got != tc.want || !slices.Equal(older, tc.older) {
				t.Errorf("got %d, %v, want %d, %v", got, older, tc.want, tc.older)
			}
		})
	}
}

func TestCheckSupported(t *testing.T) {
	setFormat(t, TypeNodeLock, 2)
	for _, tc := range []struct {
		name    string
		typ     Type
		formats []int
		wantErr string
	}{
		{"first format", TypeNodePut, []int{2, 1, 0}, ""},
		{"all upgraded", TypeNodeLock, []int{2, 3, 2}, ""},
		{"older members", TypeNodeLock, []int{2, 1, 0}, "node_lock requires log format 2, which members m2, m3 do not"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			err := CheckSupported(tc.typ, func() []fleet.Member { return membersWith(tc.formats...) })
			if tc.wantErr == "" && err != nil {
				t.Errorf("got %v, want nil", err)
			}
			if tc.wantErr != "" && (!errors.Is(err, fleet.ErrConflict) || !strings.Contains(err.Error(), tc.wantErr)) {
				t.Errorf("got %v, want ErrConflict with %q", err, tc.wantErr)
			}
		})
	}
}

func TestDecode_NewerFormat(t *testing.T) {
	setFormat(t, TypeNodeLock, Format+1)
	entry, err := Encode(Header{}, NodeLock{ID: "n1"})
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := Decode(entry); !errors.Is(err, fleet.ErrCorrupt) || !strings.Contains(err.Error(), upgradeHint) {
		t.Errorf("got %v, want ErrCorrupt with %q", err, upgradeHint)
	}
}

func TestTypes_SupportedFormat(t *testing.T) {
	for _, typ := range Types() {
		if got := typ.Format(); got < 1 || got > Format {
			t.Errorf("%s has format %d, want 1 to %d", typ, got, Format)
		}
	}
}
