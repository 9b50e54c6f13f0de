from django.db import migrations  # type: ignore[import-not-found]


class Migration(migrations.Migration):  # type: ignore[misc]
    operations = (migrations.RunSQL("CREATE TABLE note (text text PRIMARY KEY, is_indexed boolean DEFAULT false)"),)
