package wire

import (
	"net"
	"os"
	"strconv"
)

// openerOf returns the name of the process that opened a connection, or "" if it is not in processes.
func openerOf(c *net.TCPConn, processes map[int]string) string {
	inode, err := inodeOf(c.RemoteAddr().(*net.TCPAddr), c.LocalAddr().(*net.TCPAddr))
	if err != nil || inode == "" {
		return ""
	}
	want := "socket:[" + inode + "]"
	for pid, name := range processes {
		dir := "/proc/" + strconv.Itoa(pid) + "/fd"
		d, err := os.Open(dir)
		if err != nil {
			continue // the process has exited
		}
		files, _ := d.Readdirnames(-1) // use what could be read
		d.Close()
		for _, file := range files {
			if link, err := os.Readlink(dir + "/" + file); err == nil && link == want {
				return name
			}
		}
	}
	return ""
}
