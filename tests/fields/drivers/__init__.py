"""MySQL and MariaDB with other drivers and packages. These change a whole process, so each test starts one."""
