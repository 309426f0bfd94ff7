module example.com/dsync

go 1.22
