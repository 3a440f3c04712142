package redis

import (
	"slices"
	"testing"
)

func TestUsersExcludesMonitoringClients(t *testing.T) {
	t.Parallel()
	const list = `id=3 addr=10.0.0.7:41234 fd=8 name= age=12 idle=0 flags=N db=0 sub=0 psub=0 multi=-1 qbuf=0 qbuf-free=32768 obl=0 oll=0 omem=0 events=r cmd=ping
id=4 addr=10.0.0.8:41235 fd=9 name= age=12 idle=0 flags=S db=0 cmd=replconf
id=5 addr=10.0.0.9:41236 fd=9 name=sentinel-6b0e3a5f-cmd age=12 idle=0 flags=N db=0 cmd=ping
id=6 addr=10.0.0.9:41237 fd=9 name= age=12 idle=0 flags=N db=0 cmd=info
id=7 addr=10.0.0.1:41238 fd=9 name=codis:n1@ab age=12 idle=0 flags=N db=0 cmd=get
id=8 addr=10.0.0.7:41239 fd=9 name=app age=12 idle=0 flags=N db=0 cmd=set
`
	if got, want := Users(list), []string{"10.0.0.7:41234 (ping)", "10.0.0.7:41239 (set)"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
