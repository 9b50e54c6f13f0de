-- This stands for a large import. On any machine, it takes longer than the health check allows.
DO SLEEP(20);
