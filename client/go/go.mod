module godwit

go 1.23
